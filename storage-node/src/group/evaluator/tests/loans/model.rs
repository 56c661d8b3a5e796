//! A model test of three groups, whose clients send random commands on a few hot keys while the links between them stall.
//!
//! Time passes only while all groups are idle. The test checks:
//!
//! - Safety: each increment counts once, and one order of all commands explains their replies.
//! - Progress: once the links work again, the groups never rest while a command waits. So no wait ends by a timeout alone.

use std::collections::VecDeque;

use proto::v1::Leg;

use super::{groups::Addressed, *};

/// The hash tags of the groups 1, 2 and 3.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
/// The number of keys that a chained script finds one by one, which makes its run wide.
const HOPS: usize = 12;
/// The most commands that wait at once.
const CALLS_MAX: usize = 14;
/// The number of idle milliseconds that count as a stall. Entries wait for up to two, and every timeout is far longer.
const IDLE_MS_MAX: u32 = 10;
/// Lua code whose function `count` increments some keys, and returns their names and values as in `{a}0=7`.
const COUNT: &str = "local function count(keys)
    local counts = ''
    for _, key in ipairs(keys) do counts = counts .. ' ' .. key .. '=' .. redis.call('HINCRBY', key, 'n', 1) end
    return counts .. ' '
end";

/// A batch that waits for its reply.
struct Call {
    group: u64,
    batch: Batch,
    replies: Arc<ReplyQueue>,
    /// The words by which a failure names the batch.
    name: String,
}

struct Model {
    groups: Groups,
    random: Random,
    calls: Vec<Call>,
    /// The messages on their way, by sender and receiver.
    links: BTreeMap<(u64, u64), VecDeque<Addressed>>,
    last_session: u64,
    /// The group and the session of each read whose client has left. A proxy gives such a session to a later batch.
    abandoned: Vec<(u64, u64)>,
    /// The values that each executed command has given its keys.
    history: Vec<Vec<(String, u64)>>,
}

fn script(body: &str, keys: &[String], args: &[String]) -> Vec<u8> {
    let text = format!("{COUNT} {body}");
    let count = keys.len().to_string();
    let words = [&text, &count].into_iter().chain(keys).chain(args);
    any_slots(Id::Eval, &Vec::from_iter(words.map(String::as_str)))
}

fn transaction(commands: &[Vec<u8>]) -> Vec<u8> {
    let mut encoded = Vec::new();
    wire::put_command(
        &mut encoded,
        Id::Transaction as u16,
        wire::FLAG_ANY_SLOTS,
        0,
        &[b"", &commands.concat()],
    );
    encoded
}

fn search(group: u64) -> Vec<u8> {
    let id = (Id::FtSearch as u16).to_le_bytes();
    let slots = desired(group).slots.to_bytes();
    let mut search = Vec::new();
    wire::put_command(&mut search, Id::SearchPart as u16, wire::FLAG_SLOTS, 0, &[&id, b"idx", b"*", &slots]);
    search
}

impl Model {
    async fn start(seed: u64) -> Self {
        let mut groups = Groups::start_without_lockstep().await;
        let index = any_slots(Id::FtCreate, &["idx", "SCHEMA", "n", "NUMERIC"]);
        assert_eq!(groups.execute(1, run(1, index), NONE).await, "+OK\r\n");
        for hop in 0..HOPS {
            let set = any_slots(Id::Set, &[&format!("{}hop{hop}", TAGS[hop % 3]), "1"]);
            groups.execute(1, run(2 + hop as u64, set), NONE).await;
        }
        Self {
            groups,
            random: Random::new(seed),
            calls: Vec::new(),
            links: BTreeMap::new(),
            last_session: 100,
            abandoned: Vec::new(),
            history: Vec::new(),
        }
    }

    fn group(&mut self) -> u64 {
        1 + self.random.below(3)
    }

    fn key_in(&mut self, group: u64, kind: &str) -> String {
        format!("{}{kind}{}", TAGS[group as usize - 1], self.random.below(2))
    }

    /// Returns one to three different counters.
    fn counters(&mut self) -> Vec<String> {
        let groups = Vec::from_iter((0..=self.random.below(3)).map(|_| self.group()));
        let mut keys = Vec::from_iter(groups.into_iter().map(|group| self.key_in(group, "")));
        keys.sort();
        keys.dedup();
        keys
    }

    fn session(&mut self, group: u64) -> u64 {
        if let Some(at) = self.abandoned.iter().position(|(of, _)| *of == group) {
            return self.abandoned.swap_remove(at).1;
        }
        self.last_session += 1;
        self.last_session
    }

    fn send(&mut self, group: u64, name: String, batch: Batch) {
        let replies = self.groups.submit(group, batch.clone());
        self.calls.push(Call { group, batch, replies, name });
    }

    fn queue(&mut self, group: u64, name: String, commands: Vec<u8>) {
        let batch = in_wait_queue(run(self.session(group), commands));
        self.send(group, name, batch);
    }

    fn read(&mut self, group: u64, name: String, commands: Vec<u8>) {
        let batch = in_wait_queue(run(self.session(group), commands));
        self.send(group, name, Batch { seq: 0, ..batch });
    }

    /// Sends a batch that borrows nothing, unless it is deferred or blocks.
    fn send_ordinary(&mut self, group: u64, name: String, commands: Vec<u8>) {
        self.last_session += 1;
        self.send(group, name, run(self.last_session, commands));
    }

    fn send_random(&mut self) {
        let home = self.group();
        let keys = self.counters();
        let name = |kind: &str| format!("{kind} {keys:?}");
        let declared = script("return count(KEYS)", &keys, &[]);
        match self.random.below(20) {
            0..3 => self.queue(home, name("declared"), declared),
            3..5 => self.queue(home, name("undeclared"), script("return count(ARGV)", &[], &keys)),
            5 => {
                let later = script("return count(KEYS)", &self.counters(), &[]);
                self.queue(home, name("piped"), [declared, later].concat());
            }
            6 => {
                self.queue(home, name("sized"), script("redis.call('DBSIZE') return count(ARGV)", &[], &keys))
            }
            7 => {
                let body = "local counts = count(KEYS) redis.call('DBSIZE') return counts";
                self.queue(home, name("sized later"), script(body, &keys, &[]));
            }
            8 => self.queue(
                home,
                name("swapped"),
                transaction(&[declared, any_slots(Id::Swapdb, &["1", "2"])]),
            ),
            9 => {
                let body = format!(
                    "local tags = {{'{}'}}
                    for hop = 0, {HOPS} - 1 do assert(redis.call('GET', tags[hop % 3 + 1] .. 'hop' .. hop)) end
                    return count(ARGV)",
                    TAGS.join("', '")
                );
                self.queue(home, name("chained"), script(&body, &[], &keys));
            }
            10 => self.read(home, "search".to_owned(), search(home)),
            11 => {
                let keys = Vec::from_iter(keys.iter().map(String::as_str));
                self.read(home, name("read"), any_slots(Id::Exists, &keys));
            }
            12..14 => {
                let own = [self.key_in(home, "")];
                self.send_ordinary(home, format!("single {own:?}"), script("return count(KEYS)", &own, &[]));
            }
            14..16 => self.send_bundle(home),
            _ => self.send_job(home),
        }
    }

    fn send_bundle(&mut self, home: u64) {
        self.last_session += 1;
        let bundle = self.last_session;
        for (place, group) in [(0, home), (1, home % 3 + 1)] {
            let key = self.key_in(group, "");
            let batch = in_wait_queue(run(bundle, any_slots(Id::Hincrby, &[&key, "n", "1"])));
            let leg = Leg { bundle, home, legs: 2, places: vec![place] };
            self.send(group, key, Batch { leg: Some(Box::new(leg)), ..batch });
        }
    }

    /// Blocks a client, and pushes one element that it may take.
    fn send_job(&mut self, home: u64) {
        let [source, target, pusher] = [(); 3].map(|()| self.group());
        let jobs = self.key_in(source, "jobs");
        // A blocked command waits in the group of its first key.
        if self.random.below(2) == 0 {
            let done = self.key_in(target, "done");
            let take = encoded(&[(Id::Blmove, FLAG_BLOCK, &[&jobs, &done, "LEFT", "LEFT", "0"])]);
            self.send_ordinary(source, format!("take from {jobs} to {done}"), take);
        } else {
            let empty = self.key_in(home, "empty");
            let take = encoded(&[(Id::Blpop, FLAG_BLOCK, &[&empty, &jobs, "0"])]);
            self.send_ordinary(home, format!("take from {jobs}"), take);
        }
        let push = any_slots(Id::Rpush, &[&jobs, "job"]);
        match pusher == source {
            true => self.send_ordinary(pusher, format!("push to {jobs}"), push),
            false => self.queue(pusher, format!("push to {jobs}"), push),
        }
    }

    /// Lets a random client leave. Its proxy withdraws a write, and forgets a read or a blocked command.
    fn depart(&mut self) {
        let at = self.random.below(CALLS_MAX as u64) as usize;
        let Some(call) = self.calls.get(at).filter(|call| !call.name.starts_with("push")) else { return };
        if call.batch.seq == 0 {
            self.abandoned.push((call.group, call.batch.session));
            self.calls.remove(at);
        } else if call.name.starts_with("take") {
            self.calls.remove(at).replies.close();
        } else if call.batch.queue_wait_ms > 0 && call.batch.leg.is_none() {
            let Call { group, batch, name, .. } = self.calls.remove(at);
            self.send(group, name, run(batch.session, Vec::new()));
        }
    }

    /// Handles the replies that have come, as a proxy does. Returns true if there were any.
    fn take_replies(&mut self) -> bool {
        let mut has_any = false;
        for call in std::mem::take(&mut self.calls) {
            let Some(answer) = arrived(&call.replies) else {
                self.calls.push(call);
                continue;
            };
            has_any = true;
            if answer.refusal() != Refusal::None {
                self.send(call.group, call.name, call.batch);
                continue;
            }
            let mut outcomes = &answer.replies[..];
            let mut commands = &call.batch.commands[..];
            while let Ok(outcome) = wire::take_bytes(&mut outcomes) {
                let outcome = String::from_utf8_lossy(outcome);
                if outcome == DEFERRED {
                    if call.batch.leg.is_none() && call.batch.seq > 0 && !commands.is_empty() {
                        self.queue(call.group, call.name, commands.to_vec());
                    }
                    break;
                }
                assert!(!outcome.starts_with('-'), "{}: {outcome}", call.name);
                _ = wire::take_command(&mut commands);
                if call.batch.leg.is_some() {
                    self.history.push(vec![(call.name.clone(), outcome[1..].trim().parse().unwrap())]);
                } else if call.batch.seq > 0 {
                    let counts = outcome.split_whitespace().filter_map(|word| word.split_once('='));
                    self.history
                        .push(counts.map(|(key, count)| (key.to_owned(), count.parse().unwrap())).collect());
                }
            }
        }
        has_any
    }

    /// Lets a millisecond pass, and each link deliver its messages with a chance of one in `odds`. Returns true if anything happened.
    async fn step(&mut self, odds: u64) -> bool {
        for message in self.groups.collect().await {
            self.links.entry((message.1.from, message.0)).or_default().push_back(message);
        }
        let has_messages = self.links.values().any(|link| !link.is_empty());
        for link in self.links.values_mut().filter(|_| self.random.below(odds) == 0) {
            link.drain(..).for_each(|message| self.groups.deliver(&message));
        }
        self.take_replies() || has_messages
    }

    /// Sends commands over slow links, which sometimes stall for longer than a run is patient.
    async fn strain(&mut self) {
        for _ in 0..self.random.below(60) {
            while self.calls.len() < CALLS_MAX && self.random.below(2) == 0 {
                self.send_random();
            }
            match self.random.below(40) {
                0 => sleep(Duration::from_millis(300 + self.random.below(400))).await,
                1..4 => self.depart(),
                _ => {}
            }
            self.step(3).await;
        }
    }

    async fn finish_without_rest(&mut self, seed: u64) {
        let mut idle_ms = 0;
        let finish = async {
            while !self.calls.is_empty() && idle_ms < IDLE_MS_MAX {
                idle_ms = if self.step(1).await { 0 } else { idle_ms + 1 };
            }
        };
        _ = timeout(Duration::from_secs(2), finish).await;
        let waiting =
            Vec::from_iter(self.calls.iter().map(|call| format!("{} at {}", call.name, call.group)));
        assert!(waiting.is_empty(), "with seed {seed}, these wait for a timeout: {waiting:#?}");
        self.groups.sent.clear();
    }

    /// Replays the history: some command must always find all its keys one below the values that it has reported.
    fn check_history(mut self, seed: u64) {
        let mut values = BTreeMap::<String, u64>::new();
        while !self.history.is_empty() {
            let is_next = |(key, count): &(String, u64)| values.get(key).unwrap_or(&0) + 1 == *count;
            let Some(at) = self.history.iter().position(|counts| counts.iter().all(is_next)) else {
                panic!("with seed {seed}, nothing can follow {values:?}: {:?}", self.history);
            };
            values.extend(self.history.remove(at));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn commands_over_three_groups_are_serial_and_never_wait_for_a_timeout() {
    for seed in 0..test_kit::rounds(2, 8, 200) {
        let mut model = Model::start(seed).await;
        for _ in 0..20 {
            model.strain().await;
            model.finish_without_rest(seed).await;
        }
        for group in 1..=3 {
            model.groups.leader(group).replica.stop(false).await.unwrap();
        }
        model.check_history(seed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_has_stood_aside_does_not_keep_its_own_key_from_its_group() {
    let mut model = Model::start(0).await;
    let sized = script("count(KEYS) return redis.call('DBSIZE')", &["{a}0".to_owned()], &[]);
    model.queue(1, "sized".to_owned(), sized);
    // The run loses its patience, and learns in an attempt without its key that it needs all groups.
    sleep(Duration::from_millis(350)).await;
    model.finish_without_rest(0).await;
}
