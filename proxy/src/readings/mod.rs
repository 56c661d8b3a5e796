//! Remembers which masters each cluster client was last told, and under which slots its SCANs go on (ADR 104).
//!
//! A client reads the slots on one connection to any proxy, and sends its commands on others. So the proxies share these
//! readings. One that is lost costs its client an error, and a further reading.

mod recent;

use std::{collections::BTreeMap, iter::repeat_n};

use bytes::{Buf as _, BufMut as _};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::recent::{GENERATION_MAX, Recent};
use crate::{
    clients::ClientInfo,
    routing::{Masters, digest},
};

/// The least time between two equal readings of a client that the other proxies are told.
const TELL_AGAIN_MS: i64 = 1000;
/// The time for which a reading counts as that of the process that asks now.
const FRESH_MS: i64 = 2000;
/// The most readings of one client that one message tells.
const REPEATS_MAX: usize = 256;
/// The most SCANs of one client that are remembered at the same cursor.
const EQUAL_SCANS_MAX: usize = 128;

/// The digest of a connection's host, user and library. Connections with the same one count as one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientKey(u64);

impl ClientKey {
    pub fn of(client: &ClientInfo) -> Self {
        let host = client.peer.ip().to_canonical().to_string();
        let account = client.login.account();
        let names = client.names.lock();
        Self(digest([host.as_bytes(), &account.name[..], &names.lib_name[..], &names.lib_ver[..]]))
    }

    /// Returns the key for this client's readings that may be those of a tool, and so do not count yet.
    pub fn of_looks(self) -> Self {
        Self(!self.0)
    }
}

/// A client's last reading of the slots. Times are milliseconds since the start of this process, and negative before that.
#[derive(Debug, Clone)]
pub struct Reading {
    pub masters: Masters,
    read_ms: i64,
    /// The number of fresh readings for which no connection to this proxy has come yet.
    unclaimed: u32,
    told_ms: i64,
    /// True if a connection to this proxy has closed with outdated masters, and no other was refused in its place.
    has_lost_outdated: bool,
}

impl Reading {
    pub fn is_fresh(&self, now_ms: u64) -> bool {
        now_ms.cast_signed() < self.read_ms.saturating_add(FRESH_MS)
    }

    pub fn precedes(&self, time_ms: u64) -> bool {
        self.read_ms <= time_ms.cast_signed()
    }
}

#[derive(Default)]
pub struct Readings {
    /// The lock is held briefly, and never across an await.
    tables: Mutex<Tables>,
    has_untold: Notify,
    /// The number of readings that the other proxies have been told.
    told: watch::Sender<u64>,
}

#[derive(Default)]
struct Tables {
    readings: Recent<ClientKey, Reading>,
    /// The number of each client's readings that the other proxies have yet to be told, and that of all such readings so far.
    untold: BTreeMap<ClientKey, usize>,
    queued: u64,
    /// The [layouts](crate::routing::Announced::layout) under which each client was given a cursor, oldest first. Equal SCANs
    /// get equal cursors, so there is one for each SCAN that has yet to go on.
    cursors: Recent<(ClientKey, u64), Vec<u64>>,
}

impl Tables {
    /// Records a reading unless a later one is known. Returns true if it names other masters than the one before.
    fn record(&mut self, client: ClientKey, masters: Masters, read_ms: i64) -> bool {
        let Some(known) = self.readings.get(client) else {
            let reading =
                Reading { masters, read_ms, unclaimed: 1, told_ms: i64::MIN, has_lost_outdated: false };
            self.readings.insert(client, reading);
            return true;
        };
        if read_ms.abs_diff(known.read_ms) < FRESH_MS.unsigned_abs() {
            known.unclaimed = known.unclaimed.saturating_add(1);
        } else if read_ms > known.read_ms {
            known.unclaimed = 1;
        }
        if read_ms < known.read_ms {
            return false;
        }
        known.read_ms = read_ms;
        std::mem::replace(&mut known.masters, masters) != known.masters
    }
}

impl Readings {
    /// Records a reading at this proxy. Returns its number for [`Self::until_told`] if the other proxies are to be told.
    /// They are told every reading that `is_claimable`.
    pub fn record(
        &self,
        client: ClientKey,
        masters: &Masters,
        now_ms: u64,
        is_claimable: bool,
    ) -> Option<u64> {
        let now_ms = now_ms.cast_signed();
        let tables = &mut *self.tables.lock();
        let is_news = tables.record(client, masters.clone(), now_ms);
        let reading = tables.readings.get(client)?;
        let is_due = masters.are_several()
            && (is_claimable || now_ms >= reading.told_ms.saturating_add(TELL_AGAIN_MS));
        if !(is_news || is_due) || tables.untold.len() >= GENERATION_MAX {
            return None;
        }
        reading.told_ms = now_ms;
        *tables.untold.entry(client).or_default() += 1;
        tables.queued += 1;
        self.has_untold.notify_one();
        Some(tables.queued)
    }

    pub fn of(&self, client: ClientKey) -> Option<Reading> {
        self.tables.lock().readings.get(client).cloned()
    }

    /// Assigns a fresh reading of a client to one of its connections. Returns false if none is left.
    pub fn claim(&self, client: ClientKey, now_ms: u64) -> bool {
        let mut tables = self.tables.lock();
        let reading =
            tables.readings.get(client).filter(|reading| reading.is_fresh(now_ms) && reading.unclaimed > 0);
        reading.map(|reading| reading.unclaimed -= 1).is_some()
    }

    /// Records that a connection with outdated masters has closed. Its process may open another, and still have those masters.
    pub fn lose_outdated(&self, client: ClientKey) {
        if let Some(reading) = self.tables.lock().readings.get(client) {
            reading.has_lost_outdated = true;
        }
    }

    /// Returns true once after [`Self::lose_outdated`], for the connection that may have replaced the closed one.
    pub fn replaces_outdated(&self, client: ClientKey) -> bool {
        self.tables.lock().readings.get(client).is_some_and(|it| std::mem::take(&mut it.has_lost_outdated))
    }

    pub fn forget(&self, client: ClientKey) {
        self.tables.lock().readings.remove(client);
    }

    pub async fn until_told(&self, number: u64) {
        let _ = self.told.subscribe().wait_for(|told| *told >= number).await;
    }

    /// Waits for readings that the other proxies lack, and hands them to `tell` in one message.
    pub async fn tell_next(&self, now_ms: impl Fn() -> u64, tell: impl AsyncFnOnce(Vec<u8>)) {
        self.has_untold.notified().await;
        let (message, queued) = {
            let tables = &mut *self.tables.lock();
            let untold = std::mem::take(&mut tables.untold);
            let readings = tables.readings.iter().flat_map(|reading| {
                repeat_n(reading, untold.get(reading.0).map_or(0, |count| REPEATS_MAX.min(*count)))
            });
            (encode(readings, now_ms()), tables.queued)
        };
        if !message.is_empty() {
            tell(message).await;
        }
        self.told.send_replace(queued);
    }

    /// Returns all readings as a message for another proxy.
    pub fn all(&self, now_ms: u64) -> Vec<u8> {
        encode(self.tables.lock().readings.iter(), now_ms)
    }

    /// Records the readings in the message of another proxy, up to the first malformed one.
    pub fn learn(&self, mut message: &[u8], now_ms: u64) {
        let mut tables = self.tables.lock();
        while let Some((client, age_ms, masters)) = decode(&mut message) {
            tables.record(client, masters, now_ms.cast_signed().saturating_sub_unsigned(age_ms));
        }
    }

    /// Returns the layout under which a client was last given a cursor, unless that is forgotten.
    pub fn layout_of_cursor(&self, client: ClientKey, cursor: u64) -> Option<u64> {
        self.tables.lock().cursors.get((client, cursor))?.last().copied()
    }

    /// Records that a client's SCAN has gone from the cursor `from` to `to`.
    pub fn advance_cursor(&self, client: ClientKey, from: u64, to: u64, layout: u64) {
        let cursors = &mut self.tables.lock().cursors;
        if let Some(layouts) = cursors.get((client, from)) {
            layouts.pop();
            if layouts.is_empty() {
                cursors.remove((client, from));
            }
        }
        if to != 0 {
            let mut layouts = cursors.get((client, to)).map(std::mem::take).unwrap_or_default();
            layouts.truncate(EQUAL_SCANS_MAX - 1);
            layouts.push(layout);
            cursors.insert((client, to), layouts);
        }
    }
}

/// Encodes each reading as numbers of 8 bytes: the client's key, the age in milliseconds, the number of masters, and those.
fn encode<'a>(readings: impl Iterator<Item = (&'a ClientKey, &'a Reading)>, now_ms: u64) -> Vec<u8> {
    let mut message = Vec::new();
    for (client, Reading { masters, read_ms, .. }) in readings {
        let head = [client.0, now_ms.saturating_sub_signed(*read_ms), masters.digests().len() as u64];
        head.iter().chain(masters.digests()).for_each(|number| message.put_u64(*number));
    }
    message
}

fn decode(message: &mut &[u8]) -> Option<(ClientKey, u64, Masters)> {
    let mut next = || message.try_get_u64().ok();
    let [client, age_ms, count] = [next()?, next()?, next()?];
    let digests: Vec<u64> = (0..count).map(|_| next()).collect::<Option<_>>()?;
    Some((ClientKey(client), age_ms, Masters::of_digests(digests)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: ClientKey = ClientKey(7);

    #[test]
    fn the_later_reading_counts_at_a_proxy_that_has_just_started() {
        let [two, three] = [2, 3].map(|count| Masters::of_digests(0..count));
        let [first, second, started] = [(); 3].map(|()| Readings::default());
        first.record(CLIENT, &two, 1000, false);
        second.record(CLIENT, &three, 5000, false);
        for other in [&first, &second, &first] {
            started.learn(&other.all(9000), 10);
        }
        let reading = started.of(CLIENT).unwrap();
        assert_eq!(reading.masters, three);
        assert!(!reading.is_fresh(10));
    }

    #[tokio::test]
    async fn each_fresh_reading_admits_one_connection_at_every_proxy() {
        let [first, second] = [(); 2].map(|()| Readings::default());
        let masters = Masters::of_digests(0..3);
        for now_ms in [0, 5000, 5001] {
            first.record(CLIENT, &masters, now_ms, true);
            if now_ms != 5000 {
                first.tell_next(|| now_ms, async |message| second.learn(&message, now_ms)).await;
            }
        }
        assert!(!first.claim(CLIENT, 9000));
        for proxy in [first, second] {
            assert_eq!([(); 3].map(|()| proxy.claim(CLIENT, 5010)), [true, true, false]);
        }
    }

    #[test]
    fn equal_readings_are_told_once_a_second_and_those_of_one_master_once() {
        let readings = Readings::default();
        let is_told = |masters: &Masters, now_ms| readings.record(CLIENT, masters, now_ms, false).is_some();
        let one = Masters::default();
        assert_eq!([0, 5000].map(|now_ms| is_told(&one, now_ms)), [true, false]);
        let several = Masters::of_digests(0..3);
        assert_eq!([5001, 5500, 6001].map(|now_ms| is_told(&several, now_ms)), [true, false, true]);
    }

    #[test]
    fn a_scan_keeps_its_layout_while_equal_ones_pass_its_cursor() {
        let readings = Readings::default();
        readings.advance_cursor(CLIENT, 0, 5, 1);
        for layout in [1, 2] {
            readings.advance_cursor(CLIENT, 0, 5, layout);
            assert_eq!(readings.layout_of_cursor(CLIENT, 5), Some(layout));
            readings.advance_cursor(CLIENT, 5, 0, layout);
            assert_eq!(readings.layout_of_cursor(CLIENT, 5), Some(1));
        }
        readings.advance_cursor(CLIENT, 5, 0, 1);
        assert_eq!(readings.layout_of_cursor(CLIENT, 5), None);
    }

    #[test]
    fn a_malformed_message_is_ignored() {
        let readings = Readings::default();
        for length in 0..40 {
            readings.learn(&vec![0xff; length], 0);
        }
        assert!(readings.all(0).is_empty());
    }
}
