//! Checks that transactions over several keys were strictly serializable, whole, and executed as often as their
//! clients were told.
//!
//! Every transaction that writes also appends its id to the list `log`, and every one that reads returns that
//! list's length. So the final log names the one order in which they claim to have run, and no order has to be
//! searched for. The check replays that order on a model, and compares every reply and the final data.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Instant,
};

pub const ACCOUNTS: usize = 4;
pub const LISTS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Appends the transaction's id to two lists.
    Append {
        first: usize,
        second: usize,
    },
    Transfer {
        from: usize,
        to: usize,
        amount: i64,
    },
    /// Appends the transaction's id to the queues `todo` and `jobs`.
    Enqueue,
    /// Moves the oldest job from `todo` to `taken`.
    Take,
    /// Takes the lock if it is free.
    Lock {
        client: u8,
    },
    /// Frees the lock if the client holds it.
    Unlock {
        client: u8,
    },
    /// Reads the accounts, the lengths of the lists, the lock, and a key that must not expire.
    Audit,
    /// Reads the length of the log with a plain command.
    Count,
    /// Waits for the oldest job of `jobs` and moves it to `worked`. A blocking command is not in the log.
    Work,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The transaction was acknowledged with this reply.
    Done(String),
    /// The reply promised that nothing was executed.
    Refused,
    Unknown,
}

#[derive(Debug, Clone)]
pub struct Record {
    pub id: u64,
    /// The id of the first transaction in its pipeline.
    pub pipeline: u64,
    /// The machine whose proxy the client used.
    pub host: u8,
    pub action: Action,
    pub outcome: Outcome,
    pub called: Instant,
    pub returned: Instant,
}

/// The data in the cluster after the last transaction.
#[derive(Debug, Clone, Default)]
pub struct Stored {
    pub log: Vec<u64>,
    pub worked: Vec<u64>,
    pub jobs: Vec<u64>,
    pub todo: Vec<u64>,
    pub taken: Vec<u64>,
    pub lists: [Vec<u64>; LISTS],
    /// The reply to an audit.
    pub audit: String,
}

#[derive(Default)]
struct Model {
    accounts: [Option<i64>; ACCOUNTS],
    lists: [Vec<u64>; LISTS],
    todo: VecDeque<u64>,
    taken: Vec<u64>,
    enqueued: Vec<u64>,
    lock: Option<u8>,
    logged: usize,
}

fn or_nil(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "nil".to_owned(), |value| value.to_string())
}

impl Model {
    /// Executes a transaction that writes, and returns its reply. `?` stands for the length of `jobs`, which
    /// depends on the blocking commands.
    fn execute(&mut self, id: u64, action: Action) -> String {
        let replies = match action {
            Action::Append { first, second } => {
                [first, second].iter().for_each(|&list| self.lists[list].push(id));
                format!("{} {}", self.lists[first].len(), self.lists[second].len())
            }
            Action::Transfer { from, to, amount } => {
                *self.accounts[from].get_or_insert(0) -= amount;
                *self.accounts[to].get_or_insert(0) += amount;
                format!("{} {}", or_nil(self.accounts[from]), or_nil(self.accounts[to]))
            }
            Action::Enqueue => {
                self.todo.push_back(id);
                self.enqueued.push(id);
                format!("{} ?", self.todo.len())
            }
            Action::Take => {
                let job = self.todo.pop_front();
                self.taken.extend(job);
                or_nil(job)
            }
            Action::Lock { client } => {
                let is_free = self.lock.is_none();
                self.lock.get_or_insert(client);
                or_nil(is_free.then_some("OK"))
            }
            Action::Unlock { client } => {
                u8::from(self.lock.take_if(|holder| *holder == client).is_some()).to_string()
            }
            Action::Audit | Action::Count | Action::Work => unreachable!("it does not write to the log"),
        };
        self.logged += 1;
        format!("[{replies} {}]", self.logged)
    }

    fn audit(&self) -> String {
        let accounts = self.accounts.map(or_nil).join(" ");
        let lists = self.lists.each_ref().map(|list| list.len().to_string()).join(" ");
        let (todo, taken, lock) = (self.todo.len(), self.taken.len(), or_nil(self.lock));
        format!("[{accounts} {lists} {todo} {taken} {lock} held {}]", self.logged)
    }
}

fn matches(reply: &str, expected: &str) -> bool {
    let is_same = |(got, wanted): (&str, &str)| got == wanted || wanted == "?" && got.parse::<u64>().is_ok();
    reply.split(' ').count() == expected.split(' ').count()
        && reply.split(' ').zip(expected.split(' ')).all(is_same)
}

/// Returns a description of the first violation, if there is one.
pub fn check(records: &[Record], stored: &Stored) -> Result<(), String> {
    let by_id: BTreeMap<u64, &Record> = records.iter().map(|record| (record.id, record)).collect();
    // The state after each prefix of the log, as an audit shows it.
    let (mut model, mut audits) = (Model::default(), vec![Model::default().audit()]);
    // The place of each transaction in the order: odd for a write, and even for a read between two writes.
    let mut places = BTreeMap::new();
    for (at, id) in stored.log.iter().enumerate() {
        let record = by_id.get(id).ok_or(format!("no client sent {id}"))?;
        if places.insert(*id, 2 * at + 1).is_some() {
            return Err(format!("executed twice: {record:?}"));
        }
        let expected = model.execute(*id, record.action);
        audits.push(model.audit());
        match &record.outcome {
            Outcome::Refused => return Err(format!("refused but executed: {record:?}")),
            Outcome::Done(reply) if !matches(reply, &expected) => {
                return Err(format!("wrong reply, expected {expected}: {record:?}"));
            }
            _ => {}
        }
    }
    for record in records {
        let Outcome::Done(reply) = &record.outcome else { continue };
        match record.action {
            Action::Work => {}
            Action::Audit | Action::Count => {
                let length =
                    reply.trim_end_matches(']').rsplit(' ').next().and_then(|last| last.parse().ok());
                let length = length.filter(|&length: &usize| {
                    audits.get(length).is_some_and(|audit| audit == reply || record.action == Action::Count)
                });
                places
                    .insert(record.id, 2 * length.ok_or(format!("read a state that never was: {record:?}"))?);
            }
            _ if places.contains_key(&record.id) => {}
            _ => return Err(format!("acknowledged but lost: {record:?}")),
        }
    }
    let is_same = stored.lists == model.lists && model.todo == stored.todo && stored.taken == model.taken;
    if !is_same || stored.audit != model.audit() {
        return Err(format!(
            "the data is not that of whole transactions: {}, not {}",
            stored.audit,
            model.audit()
        ));
    }
    check_real_time(records, &places)?;
    check_pipelines(&by_id, &places)?;
    check_work(records, stored, &model.enqueued)
}

/// Checks that no transaction is placed before one that was acknowledged before it began.
fn check_real_time(records: &[Record], places: &BTreeMap<u64, usize>) -> Result<(), String> {
    let mut placed: Vec<(usize, &Record)> =
        records.iter().filter_map(|record| Some((*places.get(&record.id)?, record))).collect();
    placed.sort_by_key(|(place, record)| (*place, record.called));
    let mut last_called: Option<&Record> = None;
    for (_, record) in placed {
        let is_done = matches!(record.outcome, Outcome::Done(_));
        if let Some(earlier) = last_called.filter(|earlier| is_done && record.returned < earlier.called) {
            return Err(format!("stale: {earlier:?} did not see {record:?}"));
        }
        last_called = last_called.filter(|last| last.called > record.called).or(Some(record));
    }
    Ok(())
}

/// Checks that the transactions of each pipeline, whose ids are consecutive, took effect in their order.
fn check_pipelines(by_id: &BTreeMap<u64, &Record>, places: &BTreeMap<u64, usize>) -> Result<(), String> {
    for ((first, earlier), (second, later)) in places.iter().zip(places.iter().skip(1)) {
        if by_id[first].pipeline == by_id[second].pipeline && earlier > later {
            return Err(format!("out of order: {:?} overtook {:?}", by_id[second], by_id[first]));
        }
    }
    Ok(())
}

/// Checks that every job is either still queued or was handed to one blocked client.
fn check_work(records: &[Record], stored: &Stored, enqueued: &[u64]) -> Result<(), String> {
    if [&stored.worked[..], &stored.jobs].concat() != enqueued {
        return Err("the jobs that were worked on or are left are not those that were queued".to_owned());
    }
    let mut unclaimed: BTreeSet<String> = stored.worked.iter().map(u64::to_string).collect();
    let mut unknown = 0;
    for record in records.iter().filter(|record| record.action == Action::Work) {
        match &record.outcome {
            Outcome::Done(job) if !unclaimed.remove(job) => return Err(format!("a doubled job: {record:?}")),
            Outcome::Unknown => unknown += 1,
            _ => {}
        }
    }
    match unclaimed.len() <= unknown {
        true => Ok(()),
        false => Err(format!("lost jobs: no client got {unclaimed:?}, and {unknown} outcomes are unknown")),
    }
}

#[test]
fn every_kind_of_violation_is_found() {
    let start = Instant::now();
    let record = |(id, (action, reply)): (u64, (Action, &str))| {
        let called = start + std::time::Duration::from_secs(2 * id);
        let returned = called + std::time::Duration::from_secs(1);
        Record {
            id,
            pipeline: id,
            host: 1,
            action,
            outcome: Outcome::Done(reply.to_owned()),
            called,
            returned,
        }
    };
    let audit = "[-5 5 nil nil 0 0 0 1 0 nil held 2]";
    let history = [
        (Action::Enqueue, "[1 1 1]"),
        (Action::Transfer { from: 0, to: 1, amount: 5 }, "[-5 5 2]"),
        (Action::Audit, audit),
        (Action::Work, "1"),
    ];
    let records: Vec<Record> = (1..).zip(history).map(record).collect();
    let stored = Stored {
        log: vec![1, 2],
        worked: vec![1],
        todo: vec![1],
        audit: audit.to_owned(),
        ..Stored::default()
    };
    assert_eq!(check(&records, &stored), Ok(()));

    fn done(reply: &str) -> Outcome {
        Outcome::Done(reply.to_owned())
    }
    type Damage = fn(&mut Vec<Record>, &mut Stored);
    let cases: [(&str, Damage); 11] = [
        ("out of order", |records, _| {
            records[2] = Record { id: 3, action: Action::Count, outcome: done("1"), ..records[1].clone() }
        }),
        ("executed twice", |_, stored| stored.log.push(2)),
        ("acknowledged but lost", |_, stored| stored.log.truncate(1)),
        ("refused but executed", |records, _| records[1].outcome = Outcome::Refused),
        ("wrong reply", |records, _| records[1].outcome = done("[-5 -MISCONF 2]")),
        ("read a state that never was", |records, _| {
            records[2].outcome = done("[-5 nil nil nil 0 0 0 1 0 nil held 2]")
        }),
        ("stale", |records, _| records[2].outcome = done("[nil nil nil nil 0 0 0 1 0 nil held 1]")),
        ("the data is not", |_, stored| stored.todo.clear()),
        ("the data is not", |_, stored| stored.audit = stored.audit.replace("held", "nil")),
        ("lost jobs", |records, _| records[3].outcome = Outcome::Refused),
        ("a doubled job", |records, _| records.push(Record { id: 5, ..records[3].clone() })),
    ];
    for (expected, damage) in cases {
        let (mut records, mut stored) = (records.clone(), stored.clone());
        damage(&mut records, &mut stored);
        let found = check(&records, &stored).unwrap_err();
        assert!(found.starts_with(expected), "{expected}: {found}");
    }
}
