//! Simulated clients of *twins*: two counters in distant slots that are only ever incremented together.
//!
//! Twins must be equal wherever both are seen. They also share one history, which is linearizable only if commands over
//! several groups are strictly serializable, and keep their place in a pipeline.

use std::{rc::Rc, time::Duration};

use tokio::time::sleep;
use topology::{SLOT_COUNT, slot_of};

use super::{
    client::{Client, PAUSE_AFTER_ERROR, POLL, Phase, Shared, twin_key},
    rng::Rng,
};
use miraft_tests::{
    history::{Operation, Outcome},
    resp::{Value, encode},
};

/// The number of keys that a script finds one by one, which is enough to make it borrow whole groups.
const STEPS: usize = 24;
const INCREMENT: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', ARGV[1])}";
const READ: &str = "return {redis.call('GET', KEYS[1]), redis.call('GET', ARGV[1])}";

/// The commands of one operation, of which the last has its result.
type Commands = Vec<Vec<u8>>;

/// Returns the twin of a key, which is in the other half of the slots.
fn twin_of(key: &str) -> String {
    let half = |key: &str| slot_of(key.as_bytes()).number() / (SLOT_COUNT / 2);
    (0..).map(|number| format!("{key}:{number}")).find(|twin| half(twin) != half(key)).expect("there is one")
}

fn commands(operation: Operation, [one, other]: [&str; 2], rng: &mut Rng) -> Commands {
    match (operation, rng.below(4)) {
        (Operation::Get, 0) => vec![encode(["EVAL_RO", READ, "1", one, other])],
        (Operation::Get, 1) => vec![encode(["GET", one])],
        (Operation::Get, _) => vec![encode(["MGET", one, other])],
        (_, 0 | 1) => vec![encode(["EVAL", INCREMENT, "1", one, other])],
        _ => vec![encode(["MULTI"]), encode(["INCR", one]), encode(["INCR", other]), encode(["EXEC"])],
    }
}

/// Returns the value that a reply shows for both twins.
fn value_of(key: &str, reply: &Value) -> turmoil::Result<Value> {
    match reply.items() {
        [one, other] if one == other => Ok(one.clone()),
        [_, _] => Err(format!("{key} differs from its twin: {reply}").into()),
        _ => Ok(reply.clone()),
    }
}

/// Sends a pipeline of operations, and records their outcomes. Returns true if all were answered.
async fn ask(
    client: &mut Client,
    shared: &Shared,
    key: &str,
    steps: Vec<(Operation, Commands)>,
) -> turmoil::Result<bool> {
    let called = shared.moment();
    let all = Vec::from_iter(steps.iter().flat_map(|(_, commands)| commands.clone()));
    let (replies, mut end, mut are_done) = (client.pipeline(&all).await.unwrap_or_default(), 0, true);
    for (operation, commands) in steps {
        end += commands.len();
        let value = replies.get(end - 1).map(|reply| value_of(key, reply)).transpose()?;
        let outcome = value.map_or(Outcome::Unknown, |value| Outcome::of(operation, &value));
        shared.record(client.id, key, operation, called, outcome);
        if matches!((operation, outcome), (Operation::Incr, Outcome::Done(_))) {
            shared.twin_writes.set(shared.twin_writes.get() + 1);
        }
        are_done &= matches!(outcome, Outcome::Done(_));
    }
    Ok(are_done)
}

/// Increments the twins by an optimistic transaction, which watches and reads only one of them.
async fn increment_watched(client: &mut Client, shared: &Shared, key: &str, [one, other]: [&str; 2]) -> bool {
    let called = shared.moment();
    let replies = client.pipeline(&[encode(["UNWATCH"]), encode(["WATCH", one]), encode(["GET", one])]).await;
    let Ok([_, Value::Status(_), value @ (Value::Nil | Value::Bulk(_))]) = replies.as_deref() else {
        client.disconnect();
        return false;
    };
    let next = value.text().parse().unwrap_or(0) + 1;
    let sets = [other, one].map(|key| encode(["SET", key, &next.to_string()]));
    let replies = client.pipeline(&[&[encode(["MULTI"])][..], &sets, &[encode(["EXEC"])]].concat()).await;
    let outcome = match replies.as_deref() {
        Ok([.., Value::Nil]) => Outcome::Refused,
        Ok([.., Value::Array(_)]) => Outcome::Done(Some(next)),
        _ => Outcome::Unknown,
    };
    shared.record(client.id, key, Operation::Incr, called, outcome);
    outcome != Outcome::Unknown
}

/// Increments the twins by a script that finds many other keys between the two.
async fn increment_widely(
    client: &mut Client,
    shared: &Shared,
    key: &str,
    [one, other]: [&str; 2],
) -> turmoil::Result<bool> {
    let fill = format!("for i = 1, {STEPS} do redis.call('SET', 'twin:step:' .. i, 1) end");
    if client.pipeline(&[encode(["EVAL", fill.as_str(), "0"])]).await.is_err() {
        return Ok(false);
    }
    let script = format!(
        "local first = redis.call('INCR', KEYS[1])
         for i = 1, {STEPS} do if not redis.call('GET', 'twin:step:' .. i) then break end end
         return {{first, redis.call('INCR', ARGV[1])}}"
    );
    let commands = vec![encode(["EVAL", script.as_str(), "1", one, other])];
    ask(client, shared, key, vec![(Operation::Incr, commands)]).await
}

/// Runs a client until the phase with load ends.
pub async fn run(id: u32, shared: Rc<Shared>) -> turmoil::Result {
    let (mut rng, mut client) =
        (Rng::new(shared.seed, &format!("twins-{id}")), Client::new(id, shared.clone()));
    while shared.phase.get() < Phase::Storm {
        sleep(POLL).await;
    }
    while shared.phase.get().has_load() {
        let key = twin_key(&mut rng);
        let twin = twin_of(&key);
        let order = |rng: &mut Rng| if rng.one_in(2) { [&*key, &*twin] } else { [&*twin, &*key] };
        let well = if rng.one_in(8) {
            increment_watched(&mut client, &shared, &key, order(&mut rng)).await
        } else if rng.one_in(40) {
            increment_widely(&mut client, &shared, &key, order(&mut rng)).await?
        } else {
            let operations =
                if rng.one_in(2) { Operation::Incr } else { Operation::Get }.pipeline(rng.one_in(3));
            let steps =
                operations.into_iter().map(|it| (it, commands(it, order(&mut rng), &mut rng))).collect();
            ask(&mut client, &shared, &key, steps).await?
        };
        sleep(if well { Duration::from_millis(rng.range(0, 20)) } else { PAUSE_AFTER_ERROR }).await;
    }
    Ok(())
}
