//! Clients that count with INCR and LPUSH in many slots, and fail at the first error or wrong count.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use miraft_tests::resp::{Connection, Value, encode};
use tokio::task::JoinHandle;

/// The number of counters, and of lists, of one writer.
const KEYS: usize = 8;

pub struct Writers {
    is_stopped: Arc<AtomicBool>,
    /// The writers, each of which returns its number of rounds.
    tasks: Vec<JoinHandle<i64>>,
}

fn names(writer: usize, kind: &str) -> impl Iterator<Item = String> {
    (0..KEYS).map(move |number| format!("{kind}:{writer}:{number}"))
}

impl Writers {
    pub fn start(addresses: &[String], count: usize) -> Self {
        let is_stopped = Arc::<AtomicBool>::default();
        let writer = |number: usize| {
            tokio::spawn(write(number, addresses[number % addresses.len()].clone(), is_stopped.clone()))
        };
        Self { tasks: (0..count).map(writer).collect(), is_stopped }
    }

    /// Stops the writers and checks their keys. Returns the number of these.
    pub async fn finish(self, client: &mut Connection) -> usize {
        self.is_stopped.store(true, Relaxed);
        let keys = 2 * KEYS * self.tasks.len();
        for (writer, task) in self.tasks.into_iter().enumerate() {
            let rounds = task.await.unwrap();
            for (counter, list) in names(writer, "counter").zip(names(writer, "list")) {
                assert_eq!(client.call(["GET", &counter]).await.unwrap().text(), rounds.to_string());
                assert_eq!(
                    client.call(["LRANGE", &list, "0", "-1"]).await.unwrap().items().len() as i64,
                    rounds
                );
            }
        }
        keys
    }
}

async fn write(writer: usize, address: String, is_stopped: Arc<AtomicBool>) -> i64 {
    let mut client = Connection::open(&address).await.unwrap();
    let counters = names(writer, "counter").map(|name| encode(["INCR", &name]));
    let mut commands: Vec<_> =
        counters.chain(names(writer, "list").map(|name| encode(["LPUSH", &name, "x"]))).collect();
    commands.push(encode(std::iter::once("MGET".to_owned()).chain(names(writer, "counter"))));
    for round in 1.. {
        let mut replies = client.pipeline(&commands).await.unwrap();
        let read = replies.pop().unwrap();
        assert!(replies.iter().all(|reply| *reply == Value::Int(round)), "round {round}: {replies:?}");
        assert!(
            read.items().len() == KEYS && read.items().iter().all(|it| it.text() == round.to_string()),
            "{read}"
        );
        if is_stopped.load(Relaxed) {
            return round;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    unreachable!("the rounds have no end")
}
