//! Tests a standby and its origin, which are two clusters of real servers.

mod equality;
mod faults;
mod lag;
mod loads;
mod page;
mod refusals;
mod regions;
mod roles;
mod switches;

use std::{cell::Cell, process::Stdio};

use miraft_tests::{
    binary,
    hosts::Hosts,
    resp::{Connection, encode, run},
    wait,
};
use serde_json::Value;
use tokio::process::Command;

use super::support::{TIMEOUT, logs};

/// The servers of one cluster.
struct Region {
    hosts: Hosts,
    count: u8,
    variables: Vec<(&'static str, String)>,
}

impl Region {
    async fn start(count: u8) -> Self {
        Self::start_with(Hosts::new(count), count, Vec::new()).await
    }

    async fn start_with(hosts: Hosts, count: u8, variables: Vec<(&'static str, String)>) -> Self {
        let mut region = Self { hosts, count, variables };
        region.start_all();
        for host in 1..=count {
            region.hosts.wait_for_vote(host).await;
        }
        super::support::until_healthy(&region.hosts, 1).await;
        region
    }

    fn start_host(&mut self, host: u8) {
        let mut command = self.hosts.server(host);
        command.args(["--http-listen", &format!("{}:8080", self.hosts.address(host))]);
        command.env("MIRAFT_PROXY_SPOOL_DIR", self.hosts.dir().join(format!("spool{host}")));
        command.envs(self.variables.iter().cloned());
        self.hosts.spawn(host, command);
    }

    fn start_all(&mut self) {
        (1..=self.count).for_each(|host| self.start_host(host));
    }

    fn kill_all(&mut self) {
        (1..=self.count).for_each(|host| self.hosts.kill(host));
    }

    fn at(&self, host: u8) -> String {
        format!("{}:6379", self.hosts.address(host))
    }

    fn url(&self) -> String {
        format!("redis://{}", self.at(1))
    }

    /// Runs `miraft standby` with these words at one server.
    async fn standby_at(&self, host: u8, words: &str) -> Result<String, String> {
        said(command(&format!("standby {words} --to {}", self.at(host)))).await
    }

    async fn standby(&self, words: &str) -> Result<String, String> {
        self.standby_at(1, words).await
    }

    async fn follow(&self, origin: &Self) {
        let followed = self.standby(&format!("follow {}", origin.url())).await;
        followed.unwrap_or_else(|said| panic!("{said}\n{}", logs(&self.hosts)));
    }

    async fn until_problem(&self, words: &str) {
        wait::until(words, TIMEOUT, async || match self.standby("status").await {
            Err(said) if said.contains(words) => Ok(()),
            said => Err(format!("{said:?}\n{}", logs(&self.hosts))),
        })
        .await;
    }

    /// Waits until a command has this reply at one server.
    async fn until_reply(&self, host: u8, command: &str, expected: &str) {
        wait::until(command, TIMEOUT, async || {
            let reply = run(&mut self.hosts.client(host).await, command).await;
            if reply == expected {
                Ok(())
            } else {
                Err(format!("{reply}, not {expected}\n{}", logs(&self.hosts)))
            }
        })
        .await;
    }

    /// Returns the number of whole copies that the cluster has sent.
    fn copies_sent(&self) -> usize {
        self.hosts.logs().matches("sent an RDB file").count()
    }
}

fn command(words: &str) -> Command {
    let mut command = Command::new(binary("miraft"));
    command.args(words.split_whitespace()).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Returns all output of a command, as an error if it has failed.
async fn said(mut command: Command) -> Result<String, String> {
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.expect("it ends").unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn assert_refused(said: Result<String, String>, words: &str) {
    assert!(said.as_ref().is_err_and(|said| said.contains(words)), "{said:?}, without: {words}");
}

/// Returns the JSON that a command has printed, whatever its exit status.
fn json(said: Result<String, String>) -> Value {
    let text = said.unwrap_or_else(|text| text);
    serde_json::from_str(&text).unwrap_or_else(|_| panic!("{text}"))
}

/// An application that appends its next number to a list and counts it, in one transaction, at whichever server takes writes.
#[derive(Default)]
struct Writer {
    /// The last number that was acknowledged.
    acknowledged: Cell<u64>,
}

/// The script of a write. It may be repeated, and fails if the server lacks an acknowledged write.
const APPEND: &str = "local count = tonumber(redis.call('GET', KEYS[1]) or 0)
    if count == tonumber(ARGV[1]) - 1 then
        redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], ARGV[1])
    elseif count ~= tonumber(ARGV[1]) then
        return redis.error_reply('LOST the count is ' .. count)
    end
    return redis.call('SET', KEYS[3], ARGV[1])";

impl Writer {
    /// Writes until it is dropped. A standby may lack writes, so the script first tries to write.
    async fn write(&self, servers: Vec<String>, password: Option<&str>) -> ! {
        let script = format!("redis.call('INCR', KEYS[3]) {APPEND}");
        for server in servers.iter().cycle() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            let Ok(mut client) = Connection::open(server).await else { continue };
            if let Some(password) = password {
                let _the_write_fails_too = client.call(["AUTH", password]).await;
            }
            loop {
                let next = (self.acknowledged.get() + 1).to_string();
                let write = client.call(["EVAL", &script, "3", "count", "numbers", "last", &next]);
                let Ok(Ok(reply)) = tokio::time::timeout(std::time::Duration::from_secs(3), write).await
                else {
                    break;
                };
                assert!(!reply.to_string().contains("LOST"), "{server} at {next}: {reply}");
                if reply.error().is_some() {
                    break;
                }
                self.acknowledged.update(|count| count + 1);
                tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            }
        }
        unreachable!("there is a server")
    }

    /// Waits until some more writes are acknowledged, and returns their number.
    async fn until_more(&self) -> u64 {
        let goal = self.acknowledged.get() + 20;
        wait::until_true("writes go on", TIMEOUT, async || self.acknowledged.get() >= goal).await;
        self.acknowledged.get()
    }
}

/// Returns the number of a cluster's writes, and checks that it has each of them once, in order and whole.
async fn count_whole(client: &mut Connection) -> u64 {
    let read =
        ["MULTI", "GET count", "GET last", "LRANGE numbers 0 -1", "EXEC"].map(|it| encode(it.split(' ')));
    let replies = client.pipeline(&read).await.unwrap().pop().unwrap();
    let [count, last, numbers] = replies.items() else { panic!("{replies}") };
    let numbers = Vec::from_iter(numbers.items().iter().map(|it| it.text().parse::<u64>().unwrap()));
    assert!(numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
    assert_eq!([count.text(), last.text()], [(); 2].map(|()| numbers.len().to_string()));
    numbers.len() as u64
}

/// Does `work` while a writer writes to these regions.
async fn while_writing<T>(writer: &Writer, servers: Vec<String>, work: impl Future<Output = T>) -> T {
    tokio::select! {
        done = work => done,
        never = writer.write(servers, None) => never,
    }
}

fn servers(regions: &[&Region]) -> Vec<String> {
    regions.iter().flat_map(|region| (1..=region.count).map(|host| region.at(host))).collect()
}
