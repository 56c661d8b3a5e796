//! Learns which keys of a master change, by client tracking or by keyspace events, and proves that it does.

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    convert::Infallible,
    time::Duration,
};

use anyhow::anyhow;
use bytes::Bytes;
use resp::Reply;
use tokio::time::{sleep, timeout};

use super::{
    Halt,
    batch::OWN_KEYS,
    link::{Link, REPLY_TIMEOUT, bytes, items, text},
    machine::TOO_FAST,
    origin::Master,
    stop,
    work::Work,
};

/// The most names that wait to be copied.
const NAMES_MAX: usize = 2_000_000;
/// The channel on which a message shows that all earlier notifications have arrived.
const BARRIER: &str = "__miraft__:import";
const INVALIDATIONS: &str = "__redis__:invalidate";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// One write for each class of keyspace events that Miraft's types use, with the name of its event. The last two apply to a key of any type.
const PROBES: [(&str, &[&str]); 8] = [
    ("set", &["SET", "v"]),
    ("hset", &["HSET", "f", "v"]),
    ("lpush", &["LPUSH", "v"]),
    ("sadd", &["SADD", "v"]),
    ("zadd", &["ZADD", "1", "v"]),
    ("xadd", &["XADD", "*", "f", "v"]),
    ("expire", &["PEXPIRE", "60000"]),
    ("del", &["DEL"]),
];

/// Returns the name of the key that a scan keeps in each database of a master.
pub(super) fn own_key(master: &Master) -> String {
    let mut names = (0u32..).map(|number| format!("{OWN_KEYS}{{{number}}}"));
    names.find(|name| master.slots.contains(topology::slot_of(name.as_bytes()))).expect("a master has a slot")
}

/// The names that have changed since they were last taken.
#[derive(Default)]
pub(super) struct Changed {
    /// Each name has its database, unless tracking has reported it.
    pub names: RefCell<HashSet<(Option<u64>, Bytes)>>,
    /// The last barrier that has arrived, and the last one that was sent.
    passed: Cell<u64>,
    sent: Cell<u64>,
}

/// Returns the connection on which the names arrive, or `None` if the master reports them in neither way. `control` must
/// stay open, because it does the tracking.
pub(super) async fn subscribe(
    work: &Work,
    master: &Master,
    control: &mut Link,
) -> anyhow::Result<Option<Link>> {
    let is_fine = |reply: Reply| !matches!(reply, Reply::Error(_));
    for tracks in [true, false] {
        let mut link = work.origin.connect(&master.address).await?;
        let is_subscribed = if tracks {
            let id = text(&link.ask(&["CLIENT", "ID"]).await?);
            is_fine(link.ask(&["SUBSCRIBE", INVALIDATIONS]).await?)
                && is_fine(control.ask(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id, "BCAST"]).await?)
        } else {
            is_fine(link.ask(&["PSUBSCRIBE", "__key*@*__:*"]).await?)
        };
        if is_subscribed
            && is_fine(link.ask(&["SUBSCRIBE", BARRIER]).await?)
            && probe(master, control, &mut link, tracks).await?
        {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

/// Writes a key of each type, and returns true if each write is reported.
async fn probe(master: &Master, control: &mut Link, link: &mut Link, tracks: bool) -> anyhow::Result<bool> {
    let key = format!("{}:probe", own_key(master));
    let mut unseen = HashSet::new();
    for (event, words) in &PROBES[..PROBES.len() - 2] {
        for (event, words) in [(*event, *words)].iter().chain(&PROBES[PROBES.len() - 2..]) {
            if matches!(control.ask(&[&[words[0], &key], &words[1..]].concat()).await?, Reply::Error(_)) {
                return Ok(false);
            }
            unseen.insert(if tracks { "" } else { event }.to_owned());
        }
    }
    let hears_all = async {
        while !unseen.is_empty() {
            for (_, name, event) in notified(link.reply().await?).unwrap_or_default() {
                _ = name == key && unseen.remove(&event);
            }
        }
        anyhow::Ok(true)
    };
    let is_heard = timeout(PROBE_TIMEOUT, hears_all).await.unwrap_or(Ok(false))?;
    Ok(is_heard && !matches!(control.ask(&["PUBLISH", BARRIER, ""]).await?, Reply::Error(_)))
}

/// Returns the database, the name and the event of each key in a message, or `None` if all keys have changed.
fn notified(message: Reply) -> Option<Vec<(Option<u64>, Bytes, String)>> {
    let mut parts = items(message);
    let (Some(payload), Some(channel)) = (parts.pop(), parts.pop().as_ref().map(bytes)) else {
        return Some(Vec::new());
    };
    if channel == INVALIDATIONS {
        let Reply::Array(names) = payload else { return None };
        return Some(names.iter().map(|name| (None, bytes(name), String::new())).collect());
    }
    let event = || {
        let (kind, rest) = channel.split_at_checked("__keyspace@".len())?;
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let db = str::from_utf8(&rest[..digits]).ok()?.parse().ok();
        let named = channel.slice_ref(rest.get(digits + "__:".len()..)?);
        let (name, event) =
            if kind == b"__keyspace@" { (named, bytes(&payload)) } else { (bytes(&payload), named) };
        Some((db, name, String::from_utf8_lossy(&event).into()))
    };
    Some(event().filter(|(db, ..)| db.is_some()).into_iter().collect())
}

impl Changed {
    /// Collects the names that arrive, until the subscription breaks.
    pub async fn collect(&self, mut link: Link, master: &Master) -> Result<Infallible, Halt> {
        link.connection.set_timeout(Duration::MAX);
        let own = format!("{} ", master.name());
        loop {
            let message = link.reply().await?;
            if let Reply::Array(parts) = &message
                && let [_, channel, payload] = &parts[..]
                && bytes(channel) == BARRIER
            {
                self.passed.update(|passed| {
                    text(payload).strip_prefix(&own).and_then(|number| number.parse().ok()).unwrap_or(passed)
                });
                continue;
            }
            let names = notified(message).ok_or(Halt::CopyAgain(
                "the origin has reported all keys as changed, as after a flush or a failover",
            ))?;
            let changed = &mut *self.names.borrow_mut();
            changed.extend(
                names
                    .into_iter()
                    .filter(|(_, name, event)| event != "keymiss" && !name.starts_with(OWN_KEYS.as_bytes()))
                    .map(|(db, name, _)| (db, name)),
            );
            if changed.len() > NAMES_MAX {
                return stop(TOO_FAST.to_owned());
            }
        }
    }

    /// Waits until the names of all earlier writes have arrived.
    pub async fn await_earlier(&self, control: &mut Link, master: &Master) -> anyhow::Result<()> {
        // The master sends invalidations when it is idle, which it is before the next command.
        control.call(&["PING"]).await?;
        self.sent.update(|sent| sent + 1);
        control.call(&["PUBLISH", BARRIER, &format!("{} {}", master.name(), self.sent.get())]).await?;
        let passed = async {
            while self.passed.get() != self.sent.get() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(REPLY_TIMEOUT, passed)
            .await
            .map_err(|_| anyhow!("{} no longer reports its changes", master.address))
    }
}
