//! Clients that send the transactions of [`crate::model`] as MULTI blocks and as pipelines of scripts, and record the
//! outcomes.

use std::{
    cell::{Cell, RefCell},
    io,
    time::{Duration, Instant},
};

use miraft_tests::{
    chain, heavy, instant,
    resp::{Connection, Value, encode, run},
    rng::Rng,
};
use tokio::time::sleep;

use crate::{
    machines::{ALL, connect},
    model::{ACCOUNTS, Action, LISTS, Outcome, Record, Stored},
    progress::Progress,
};

/// The pause of a client between two transactions, which leaves CPU time to the servers.
const PAUSE: Duration = Duration::from_millis(10);
/// The pause between two scripts that stop whole groups.
const CHAIN_PAUSE: Duration = Duration::from_secs(1);
/// The members that a long command adds to a set, and the pause between two commands on that.
const HEAVY_MEMBERS: usize = 1000;
const HEAVY_PAUSE: Duration = Duration::from_millis(200);
/// The pause of a client that reads all keys.
const INSTANT_PAUSE: Duration = Duration::from_millis(50);
/// The time to live of the lock and the lease in seconds, which no run reaches.
const TTL_S: &str = "86400";
/// The error codes that promise that nothing was executed.
const REFUSALS: [&str; 8] =
    ["CLUSTERDOWN", "OVERLOADED", "MISCONF", "OOM", "BUSY", "LOADING", "TRYAGAIN", "EXECABORT"];

/// The prefix of all keys. It is no hash tag, so moves spread them over the groups.
pub const PREFIX: &str = "storm:";

/// The shared state of all clients.
#[derive(Default)]
pub struct Workload {
    pub records: RefCell<Vec<Record>>,
    pub is_over: Cell<bool>,
    pub progress: Progress,
    last_id: Cell<u64>,
    done: Cell<usize>,
}

impl Workload {
    pub async fn prepare(connection: &mut Connection) {
        assert_eq!(run(connection, &format!("SET {PREFIX}lease held EX {TTL_S}")).await, "OK");
    }

    /// Sends random transactions to `host` until the workload is over.
    pub async fn client(&self, host: u8, client: u8, mut rng: Rng) {
        let choose = |rng: &mut Rng| {
            let (from, step) = (rng.below(ACCOUNTS), 1 + rng.below(ACCOUNTS - 1));
            match rng.below(8) {
                0 => Action::Append { first: from % LISTS, second: (from + 1) % LISTS },
                1 => {
                    Action::Transfer { from, to: (from + step) % ACCOUNTS, amount: rng.range(1, 100) as i64 }
                }
                2 => Action::Enqueue,
                3 => Action::Take,
                4 => Action::Lock { client },
                5 => Action::Unlock { client },
                6 => Action::Count,
                _ => Action::Audit,
            }
        };
        self.repeat(host, || {
            let scripts = rng.below(2) * (1 + rng.below(6));
            ((0..scripts.max(1)).map(|_| choose(&mut rng)).collect(), scripts > 0)
        })
        .await;
    }

    /// Takes jobs at `host` with a blocking command until the workload is over.
    pub async fn worker(&self, host: u8) {
        self.repeat(host, || (vec![Action::Work], false)).await;
    }

    /// Follows a chain of keys at one machine after another until the workload is over. Panics if the chain breaks.
    pub async fn follow_chain(&self) {
        let mut followed = 0;
        for host in ALL.into_iter().cycle().take_while(|_| !self.is_over.get()) {
            if let Ok(mut connection) = connect(host).await
                && let Ok(reply) = self.progress.call(&mut connection, chain::command()).await
                && let Outcome::Done(links) = outcome_of(&reply)
            {
                assert_eq!(links, chain::LINKS.to_string(), "the chain is broken");
                followed += 1;
            }
            sleep(CHAIN_PAUSE).await;
        }
        assert!(followed > 0, "no script has reached the end of the chain");
    }

    /// Sends long commands to `host` until the workload is over. Panics if it sees their sets in a wrong state.
    pub async fn send_heavy(&self, host: u8, mut rng: Rng) {
        let mut all =
            [false, true].map(|is_spread| heavy::Client::new(is_spread, &host.to_string(), HEAVY_MEMBERS));
        while !self.is_over.get() {
            let sets = &mut all[rng.below(2)];
            if let Ok(mut connection) = connect(host).await
                && let Ok(replies) = self.progress.pipeline(&mut connection, &sets.next(&mut rng)).await
            {
                sets.check(&replies).unwrap();
            }
            sleep(HEAVY_PAUSE).await;
        }
        assert!(all.iter().any(|sets| sets.checks > 0), "the sets were never read");
    }

    /// Reads all keys at `host` until the workload is over. Panics if it sees a state that never was.
    pub async fn read_instants(&self, host: u8, mut rng: Rng) {
        let mut keys = instant::Client::default();
        while !self.is_over.get() {
            sleep(PAUSE).await;
            let Ok(mut connection) = connect(host).await else { continue };
            while !self.is_over.get()
                && let Ok(replies) = self.progress.pipeline(&mut connection, &keys.next(&mut rng)).await
            {
                keys.check(&replies).unwrap();
                sleep(INSTANT_PAUSE).await;
            }
        }
        assert!(keys.checks > 0, "the keys were never read");
    }

    /// Sends the actions that `choose` returns, with true if they are to be a pipeline of scripts.
    async fn repeat(&self, host: u8, mut choose: impl FnMut() -> (Vec<Action>, bool)) {
        while !self.is_over.get() {
            sleep(PAUSE).await;
            let Ok(mut connection) = connect(host).await else { continue };
            while !self.is_over.get() {
                let (actions, as_scripts) = choose();
                let (pipeline, called) = (self.last_id.get() + 1, Instant::now());
                self.last_id.update(|id| id + actions.len() as u64);
                let replies = match as_scripts {
                    true => {
                        let scripts = (pipeline..).zip(&actions).map(|(id, &action)| as_script(id, action));
                        self.progress.pipeline(&mut connection, &Vec::from_iter(scripts)).await
                    }
                    false => send(&self.progress, &mut connection, pipeline, actions[0])
                        .await
                        .map(|reply| vec![reply]),
                };
                for (at, action) in actions.into_iter().enumerate() {
                    let outcome =
                        replies.as_ref().map_or(Outcome::Unknown, |replies| outcome_of(&replies[at]));
                    self.done.update(|done| done + usize::from(matches!(outcome, Outcome::Done(_))));
                    self.records.borrow_mut().push(Record {
                        id: pipeline + at as u64,
                        pipeline,
                        host,
                        action,
                        outcome,
                        called,
                        returned: Instant::now(),
                    });
                }
                if replies.is_err() {
                    break;
                }
                sleep(PAUSE).await;
            }
        }
    }

    /// Returns the number of transactions that were acknowledged.
    pub fn done(&self) -> usize {
        self.done.get()
    }

    /// Returns true if `host` has acknowledged a transaction that writes to the log and was sent after `since`.
    pub fn has_written_at(&self, host: u8, since: Instant) -> bool {
        self.records.borrow().iter().any(|record| {
            record.host == host
                && record.called > since
                && matches!(record.outcome, Outcome::Done(_))
                && !matches!(record.action, Action::Audit | Action::Count | Action::Work)
        })
    }
}

pub fn outcome_of(reply: &Value) -> Outcome {
    match reply {
        Value::Error(text) if text.starts_with("UNKNOWN") => Outcome::Unknown,
        Value::Error(text) if REFUSALS.iter().any(|code| text.starts_with(code)) => Outcome::Refused,
        // WATCH has aborted the transaction, or the blocking command has timed out.
        Value::Nil => Outcome::Refused,
        // Any other error differs from the reply of the model, and so fails the check.
        _ => Outcome::Done(reply.to_string()),
    }
}

/// Returns the commands of a transaction, each as words.
fn commands(id: u64, action: Action) -> Vec<String> {
    let mut commands = match action {
        Action::Append { first, second } => {
            vec![format!("RPUSH {PREFIX}list{first} {id}"), format!("RPUSH {PREFIX}list{second} {id}")]
        }
        Action::Transfer { from, to, amount } => {
            vec![
                format!("DECRBY {PREFIX}account{from} {amount}"),
                format!("INCRBY {PREFIX}account{to} {amount}"),
            ]
        }
        Action::Enqueue => vec![format!("RPUSH {PREFIX}todo {id}"), format!("RPUSH {PREFIX}jobs {id}")],
        Action::Take => vec![format!("LMOVE {PREFIX}todo {PREFIX}taken LEFT RIGHT")],
        Action::Lock { client } => vec![format!("SET {PREFIX}lock {client} NX EX {TTL_S}")],
        Action::Unlock { .. } => vec![format!("DEL {PREFIX}lock")],
        Action::Audit => return audit(),
        Action::Count => return vec![format!("LLEN {PREFIX}log")],
        Action::Work => return vec![format!("BLMOVE {PREFIX}jobs {PREFIX}worked LEFT RIGHT 0.3")],
    };
    commands.push(format!("RPUSH {PREFIX}log {id}"));
    commands
}

fn audit() -> Vec<String> {
    let accounts = (0..ACCOUNTS).map(|account| format!("GET {PREFIX}account{account}"));
    let lists = (0..LISTS).map(|list| format!("LLEN {PREFIX}list{list}"));
    let rest = ["LLEN todo", "LLEN taken", "GET lock", "GET lease", "LLEN log"]
        .map(|read| read.replace(' ', &format!(" {PREFIX}")));
    accounts.chain(lists).chain(rest).collect()
}

/// Returns the body of a script that has the same effects and replies as the commands in `ARGV`. Taking a job and
/// unlocking are written as applications write them.
fn script(action: Action) -> &'static str {
    match action {
        Action::Take => {
            "local job = redis.call('LPOP', KEYS[1] .. 'todo')
             if job then redis.call('RPUSH', KEYS[1] .. 'taken', job) end
             return {job, call(ARGV[2])}"
        }
        Action::Unlock { .. } => {
            "return {redis.call('GET', KEYS[1] .. 'lock') == ARGV[3] and redis.call('DEL', KEYS[1] .. 'lock') or 0, call(ARGV[2])}"
        }
        _ => {
            "local replies = {} for at, words in ipairs(ARGV) do replies[at] = call(words) end return replies"
        }
    }
}

/// The function with which a script runs a command that is given as words.
const CALL: &str = "local function call(words)
    local command = {}
    for word in string.gmatch(words, '%S+') do command[#command + 1] = word end
    return redis.call(unpack(command))
end";

/// Encodes a transaction as one command.
fn as_script(id: u64, action: Action) -> Vec<u8> {
    let mut commands = commands(id, action);
    let name = match action {
        Action::Count => return encode(commands[0].split(' ')),
        Action::Audit => "EVAL_RO",
        _ => "EVAL",
    };
    let mut words =
        vec![name.to_owned(), format!("{CALL}\n{}", script(action)), "1".to_owned(), PREFIX.to_owned()];
    words.append(&mut commands);
    if let Action::Unlock { client } = action {
        words.push(client.to_string());
    }
    encode(words)
}

async fn send(
    progress: &Progress,
    connection: &mut Connection,
    id: u64,
    action: Action,
) -> io::Result<Value> {
    let commands = commands(id, action);
    if matches!(action, Action::Work | Action::Count) {
        return progress.call(connection, encode(commands[0].split(' '))).await;
    }
    if let Action::Unlock { client } = action {
        let replies = progress
            .pipeline(connection, &["WATCH", "GET"].map(|name| encode([name, &format!("{PREFIX}lock")])))
            .await?;
        if replies[0].error().is_some() || replies[1].text() != client.to_string() {
            connection.run("UNWATCH").await?;
            return Ok(Value::Nil);
        }
    }
    // If MULTI were refused, pipelined commands would run one by one.
    let opened = progress.call(connection, encode(["MULTI"])).await?;
    if opened.error().is_some() {
        return Ok(opened);
    }
    let queued = commands.iter().map(|command| encode(command.split(' ')));
    let mut replies =
        progress.pipeline(connection, &queued.chain([encode(["EXEC"])]).collect::<Vec<_>>()).await?;
    Ok(replies.pop().unwrap())
}

/// Reads what the transactions have left in the cluster, at one instant.
pub async fn read_back(connection: &mut Connection) -> io::Result<Stored> {
    let names = ["log", "worked", "jobs", "todo", "taken"].map(str::to_owned);
    let names = names.into_iter().chain((0..LISTS).map(|list| format!("list{list}")));
    let reads = names.map(|name| format!("LRANGE {PREFIX}{name} 0 -1")).chain(audit());
    let all = ["MULTI".to_owned()].into_iter().chain(reads).chain(["EXEC".to_owned()]);
    let replies = connection.pipeline(&all.map(|words| encode(words.split(' '))).collect::<Vec<_>>()).await?;
    let reply = replies.last().unwrap();
    let (lists, audit) =
        reply.items().split_at_checked(5 + LISTS).ok_or_else(|| io::Error::other(reply.to_string()))?;
    let ids = |at: usize| lists[at].items().iter().map(|id| id.text().parse().unwrap()).collect::<Vec<u64>>();
    Ok(Stored {
        log: ids(0),
        worked: ids(1),
        jobs: ids(2),
        todo: ids(3),
        taken: ids(4),
        lists: std::array::from_fn(|list| ids(5 + list)),
        audit: Value::Array(audit.to_vec()).to_string(),
    })
}
