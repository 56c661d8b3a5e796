//! Runs the client workload in this process with redis-rs.

use std::time::Duration;

use futures::FutureExt as _;
use redis::{AsyncCommands, RedisResult, cluster::ClusterClient};
use test_kit::TIMEOUT;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{Client, STOP, Verdict};

const READY: u64 = 200;
const PAUSE: Duration = Duration::from_millis(20);

/// Starts the workload with a cluster client, which must recover from errors by itself.
pub(super) fn start(seed: &str) -> Client {
    let client = ClusterClient::new(vec![format!("redis://{seed}")]).unwrap();
    let connection = async move { client.get_async_connection().await }.shared();
    start_with("redis_rs", move || connection.clone())
}

/// Starts the workload. `connect` returns the connection to use at first and after each error.
pub(super) fn start_with<C, F>(name: &'static str, connect: impl Fn() -> F + Send + 'static) -> Client
where
    C: AsyncCommands + 'static,
    F: Future<Output = RedisResult<C>> + Send + 'static,
{
    let (announce, ready) = oneshot::channel();
    Client { name, ready, ended: tokio::spawn(run(name, connect, announce)) }
}

async fn run<C: AsyncCommands, F: Future<Output = RedisResult<C>>>(
    name: &str,
    connect: impl Fn() -> F,
    announce: oneshot::Sender<()>,
) -> Result<Verdict, String> {
    let mut connection = connect().await.map_err(text)?;
    let mut announce = Some(announce);
    let mut verdict = Verdict::default();
    let mut last_success = Instant::now();
    loop {
        match step(&mut connection, name, &mut verdict.acknowledged).await {
            Ok(Step { seen, stop }) => {
                check(name, seen)?;
                verdict.gap = verdict.gap.max(last_success.elapsed());
                last_success = Instant::now();
                if stop {
                    break;
                }
            }
            Err(error) if last_success.elapsed() > TIMEOUT => {
                return Err(format!("nothing succeeds any more: {error}"));
            }
            Err(_) => {
                verdict.errors += 1;
                sleep(PAUSE).await;
                connection = connect().await.map_err(text)?;
            }
        }
        if verdict.acknowledged >= READY
            && let Some(announce) = announce.take()
        {
            let _ = announce.send(());
        }
    }
    for number in 0..READY {
        check(name, read(&mut connection, name, number).await.map_err(text)?)?;
    }
    Ok(verdict)
}

/// The number of a key and the value that was read from it.
type Seen = (u64, Option<String>);

struct Step {
    seen: Seen,
    stop: bool,
}

async fn step(connection: &mut impl AsyncCommands, name: &str, acknowledged: &mut u64) -> RedisResult<Step> {
    let number = *acknowledged;
    let () = connection.set(format!("{name}:{number}"), number).await?;
    *acknowledged += 1;
    // Pick a pseudo-random key among those written earlier.
    let earlier = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % *acknowledged;
    let seen = read(connection, name, earlier).await?;
    Ok(Step { seen, stop: connection.exists(STOP).await? })
}

async fn read(connection: &mut impl AsyncCommands, name: &str, number: u64) -> RedisResult<Seen> {
    Ok((number, connection.get(format!("{name}:{number}")).await?))
}

fn check(name: &str, (number, seen): Seen) -> Result<(), String> {
    match seen {
        Some(value) if value == number.to_string() => Ok(()),
        other => Err(format!("{name}:{number} holds {other:?}")),
    }
}

fn text(error: redis::RedisError) -> String {
    error.to_string()
}
