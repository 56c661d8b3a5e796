//! Clients that send the transactions of [`crate::model`] as MULTI blocks and as scripts, and record the outcomes.

use std::{
    cell::{Cell, RefCell},
    io,
    time::{Duration, Instant},
};

use miraft_tests::{
    resp::{Connection, Value, encode, run},
    sim::rng::Rng,
};
use tokio::time::sleep;

use crate::{
    machines::connect,
    model::{ACCOUNTS, Action, LISTS, Outcome, Record, Stored},
};

/// The pause of a client between two transactions, which leaves CPU time to the servers.
const PAUSE: Duration = Duration::from_millis(10);
/// The time to live of the lock and the lease in seconds, which no run reaches.
const TTL_S: &str = "86400";
/// The error codes that promise that nothing was executed.
const REFUSALS: [&str; 8] =
    ["CLUSTERDOWN", "OVERLOADED", "MISCONF", "OOM", "BUSY", "LOADING", "TRYAGAIN", "EXECABORT"];

/// The shared state of all clients.
#[derive(Default)]
pub struct Workload {
    pub records: RefCell<Vec<Record>>,
    pub is_over: Cell<bool>,
    last_id: Cell<u64>,
}

impl Workload {
    pub async fn prepare(connection: &mut Connection) {
        assert_eq!(run(connection, &format!("SET lease held EX {TTL_S}")).await, "OK");
    }

    /// Sends random transactions to `host` until the workload is over.
    pub async fn client(&self, host: u8, client: u8, mut rng: Rng) {
        self.repeat(host, || {
            let (from, step) = (rng.below(ACCOUNTS), 1 + rng.below(ACCOUNTS - 1));
            let action = match rng.below(7) {
                0 => Action::Append { first: from % LISTS, second: (from + 1) % LISTS },
                1 => {
                    Action::Transfer { from, to: (from + step) % ACCOUNTS, amount: rng.range(1, 100) as i64 }
                }
                2 => Action::Enqueue,
                3 => Action::Take,
                4 => Action::Lock { client },
                5 => Action::Unlock { client },
                _ => Action::Audit,
            };
            (action, rng.one_in(2))
        })
        .await;
    }

    /// Takes jobs at `host` with a blocking command until the workload is over.
    pub async fn worker(&self, host: u8) {
        self.repeat(host, || (Action::Work, false)).await;
    }

    /// Sends the actions that `choose` returns, each with true if it is to be a script.
    async fn repeat(&self, host: u8, mut choose: impl FnMut() -> (Action, bool)) {
        while !self.is_over.get() {
            sleep(PAUSE).await;
            let Ok(mut connection) = connect(host).await else { continue };
            while !self.is_over.get() {
                let (action, as_script) = choose();
                let (id, called) = (self.last_id.get() + 1, Instant::now());
                self.last_id.set(id);
                let reply = send(&mut connection, id, action, as_script).await;
                let outcome = reply.as_ref().map_or(Outcome::Unknown, outcome_of);
                self.records.borrow_mut().push(Record {
                    id,
                    action,
                    outcome,
                    called,
                    returned: Instant::now(),
                });
                if reply.is_err() {
                    break;
                }
                sleep(PAUSE).await;
            }
        }
    }

    /// Returns the number of transactions that were acknowledged.
    pub fn done(&self) -> usize {
        self.records.borrow().iter().filter(|record| matches!(record.outcome, Outcome::Done(_))).count()
    }
}

fn outcome_of(reply: &Value) -> Outcome {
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
            vec![format!("RPUSH list{first} {id}"), format!("RPUSH list{second} {id}")]
        }
        Action::Transfer { from, to, amount } => {
            vec![format!("DECRBY account{from} {amount}"), format!("INCRBY account{to} {amount}")]
        }
        Action::Enqueue => vec![format!("RPUSH todo {id}"), format!("RPUSH jobs {id}")],
        Action::Take => vec!["LMOVE todo taken LEFT RIGHT".to_owned()],
        Action::Lock { client } => vec![format!("SET lock {client} NX EX {TTL_S}")],
        Action::Unlock { .. } => vec!["DEL lock".to_owned()],
        Action::Audit => return audit(),
        Action::Work => return vec!["BLMOVE jobs worked LEFT RIGHT 0.3".to_owned()],
    };
    commands.push(format!("RPUSH log {id}"));
    commands
}

fn audit() -> Vec<String> {
    let accounts = (0..ACCOUNTS).map(|account| format!("GET account{account}"));
    let lists = (0..LISTS).map(|list| format!("LLEN list{list}"));
    let rest = ["LLEN todo", "LLEN taken", "GET lock", "GET lease", "LLEN log"].map(str::to_owned);
    accounts.chain(lists).chain(rest).collect()
}

/// Returns the body of a script that has the same effects and replies as the commands in `ARGV`. Taking a job and
/// unlocking are written as applications write them.
fn script(action: Action) -> &'static str {
    match action {
        Action::Take => {
            "local job = redis.call('LPOP', 'todo')
             if job then redis.call('RPUSH', 'taken', job) end
             return {job, call(ARGV[2])}"
        }
        Action::Unlock { .. } => {
            "return {redis.call('GET', 'lock') == ARGV[3] and redis.call('DEL', 'lock') or 0, call(ARGV[2])}"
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

async fn send(connection: &mut Connection, id: u64, action: Action, as_script: bool) -> io::Result<Value> {
    let mut commands = commands(id, action);
    if action == Action::Work {
        return connection.run(&commands[0]).await;
    }
    if as_script {
        let name = if action == Action::Audit { "EVAL_RO" } else { "EVAL" };
        let mut words =
            vec![name.to_owned(), format!("{CALL}\n{}", script(action)), "1".to_owned(), "log".to_owned()];
        words.append(&mut commands);
        if let Action::Unlock { client } = action {
            words.push(client.to_string());
        }
        return connection.call(words).await;
    }
    if let Action::Unlock { client } = action {
        let replies = connection.pipeline(&[encode(["WATCH", "lock"]), encode(["GET", "lock"])]).await?;
        if replies[0].error().is_some() || replies[1].text() != client.to_string() {
            connection.run("UNWATCH").await?;
            return Ok(Value::Nil);
        }
    }
    // If MULTI were refused, pipelined commands would run one by one.
    let opened = connection.run("MULTI").await?;
    if opened.error().is_some() {
        return Ok(opened);
    }
    let queued = commands.iter().map(|command| encode(command.split(' ')));
    let mut replies = connection.pipeline(&queued.chain([encode(["EXEC"])]).collect::<Vec<_>>()).await?;
    Ok(replies.pop().unwrap())
}

/// Reads what the transactions have left in the cluster, at one instant.
pub async fn read_back(connection: &mut Connection) -> io::Result<Stored> {
    let names = ["log", "worked", "jobs", "todo", "taken"].map(str::to_owned);
    let names = names.into_iter().chain((0..LISTS).map(|list| format!("list{list}")));
    let reads = names.map(|name| format!("LRANGE {name} 0 -1")).chain(audit());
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
