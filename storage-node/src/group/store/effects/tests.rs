//! Tests of building, encoding and decoding log entries.

use topology::Slot;

use super::{builder::SHARED_BYTES_MIN, *};

fn slot() -> Slot {
    Slot::new(16_000).unwrap()
}

fn sample() -> Bytes {
    let mut b = EffectsBuilder::default();
    b.put(b"k1", b"v1");
    b.delete(b"k2");
    b.delete_range(b"a", b"z");
    b.patch(b"k3", &Patch::between(b"before", b"behind"));
    b.count(slot(), 3, -7);
    b.clear_count((1, 5), 2, 9);
    b.session(11, 5, 4, b"+OK\r\n");
    b.drop_session(12);
    b.slots(9, &[(0, 5), (7, 16383)]);
    b.namespaces(10, &Namespaces::default());
    b.finish(2, 1234)
}

#[test]
fn entries_survive_the_round_trip() {
    let effects = Effects::decode(&sample()).unwrap();
    assert_eq!((effects.term, effects.time_ms), (2, 1234));
    let ops: Vec<_> = effects.ops().collect::<Result<_, _>>().unwrap();
    assert_eq!(ops.len(), 4);
    assert_eq!(ops[0], Op::Put(b"k1", b"v1"));
    assert_eq!(ops[3], Op::Patch(b"k3", Patch { before: 6, head: 2, tail: 0, middle: b"hind" }));
    let change = |db, kind| CountChange { db, kind };
    let counts = [change(3, ChangeKind::InSlot(slot(), -7)), change(2, ChangeKind::Cleared((1, 5), 9))];
    assert_eq!(effects.counts().unwrap(), counts);
    let sessions: Vec<_> = effects.sessions().collect::<Result<_, _>>().unwrap();
    assert_eq!((sessions[0].seq, sessions[0].acked, sessions[1].seq), (5, 4, 0));
    assert_eq!(effects.slots().unwrap(), Some((9, vec![(0, 5), (7, 16383)])));
    assert_eq!(effects.namespaces().unwrap(), Some((10, Namespaces::default())));
}

#[test]
fn the_first_format_has_totals_per_database() {
    let mut b = EffectsBuilder::default();
    b.count(slot(), 3, 2);
    b.count(slot(), 0, 1);
    b.clear_count((0, 99), 3, 9);
    b.count(slot(), 0, -1);
    let effects = Effects::decode(&Effects::in_first_format(&b.finish(1, 1))).unwrap();
    assert!(!effects.names_slots());
    let totals = [(0, 0), (3, -7)].map(|(db, total)| CountChange { db, kind: ChangeKind::Total(total) });
    assert_eq!(effects.counts().unwrap(), totals);
}

#[test]
fn only_the_marked_entry_sets_time() {
    let sets_time = |entry: &Bytes| {
        let effects = Effects::decode(entry).unwrap();
        assert_eq!((effects.names_slots(), effects.format().0), (true, 4));
        effects.sets_time()
    };
    let mut b = EffectsBuilder::default();
    b.set_time();
    assert!(!b.is_empty(), "it is an entry of its own");
    let front = b.mark();
    b.put(b"k", b"v");
    assert!(sets_time(&b.split(&front).finish(1, 1)) && !sets_time(&b.finish(1, 1)));
    b.set_time();
    assert!(sets_time(&b.finish(1, 1)) && b.is_empty());
}

/// Returns the key-value pairs of an entry that contains only puts.
fn puts(entry: &Bytes) -> Vec<(String, String)> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let put = |op| match op {
        Ok(Op::Put(key, value)) => (text(key), text(value)),
        other => panic!("{other:?}"),
    };
    Effects::decode(entry).unwrap().ops().map(put).collect()
}

fn put(key: &str, value: &str) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

/// Puts the key `k`, superseding the operation at `previous`. Returns the position of the new operation.
fn put_over(b: &mut EffectsBuilder, previous: Option<u64>, value: &[u8]) -> u64 {
    previous.into_iter().for_each(|position| b.supersede(position));
    let position = b.position();
    b.put(b"k", value);
    position
}

#[test]
fn only_the_last_operation_on_a_key_is_part_of_an_entry() {
    let mut b = EffectsBuilder::default();
    let first = put_over(&mut b, None, b"1");
    b.put(b"other", b"o");
    b.supersede(first);
    let second = b.position();
    b.delete(b"k");
    let third = put_over(&mut b, Some(second), b"3");
    let mark = b.mark();
    put_over(&mut b, Some(third), b"undone");
    b.rewind(mark);
    assert_eq!(puts(&b.finish(1, 1)), [put("other", "o"), put("k", "3")]);
    // Superseding an operation of an earlier entry does not affect the next entry.
    put_over(&mut b, Some(third), b"4");
    assert_eq!(puts(&b.finish(1, 1)), [put("k", "4")]);
}

#[test]
fn a_split_off_entry_keeps_operations_that_are_superseded_later() {
    let mut b = EffectsBuilder::default();
    b.put(b"gone", b"before");
    b.finish(1, 1);
    let first = put_over(&mut b, None, b"1");
    let second = put_over(&mut b, Some(first), b"2");
    let front = b.mark();
    let third = put_over(&mut b, Some(second), b"3");
    let within = b.mark();
    put_over(&mut b, Some(third), b"4");
    let mut split = b.split(&front);
    assert_eq!(puts(&split.finish(1, 1)), [put("k", "2")]);
    b.rewind(within.minus(&front));
    assert_eq!(puts(&b.finish(1, 1)), [put("k", "3")]);
}

#[test]
fn a_long_value_counts_once_however_often_it_changes() {
    let text = |letter: &str| letter.repeat(SHARED_BYTES_MIN);
    let mut b = EffectsBuilder::default();
    let mut last = None;
    for letter in ["a", "b", "c"] {
        let mark = b.mark();
        last.into_iter().for_each(|position| b.supersede(position));
        last = Some(b.position());
        b.put_shared(b"k", &text(letter).into());
        b.release(&mark, 0);
        b.put(letter.as_bytes(), b"short");
    }
    assert!(b.len() < 2 * SHARED_BYTES_MIN);
    let front = b.mark();
    b.supersede(last.unwrap());
    b.put_shared(b"k", &text("undone").into());
    b.rewind(front);
    b.put_shared(b"later", &text("d").into());
    let first = b.split(&front).finish(1, 1);
    assert_eq!(puts(&first), [put("a", "short"), put("b", "short"), put("k", &text("c")), put("c", "short")]);
    assert_eq!(puts(&b.finish(1, 1)), [put("later", &text("d"))]);
    assert_eq!(b.len(), 0);
}

#[test]
fn serving_a_blocked_command_keeps_the_replies_of_the_batch_reserved() {
    let mut b = EffectsBuilder::default();
    b.bytes_max = Some(1000);
    b.begin_batch();
    b.reserve_reply(600);
    b.reserve_reply(100);
    b.session(1, 1, 0, &[b'x'; 100]);
    assert!(b.has_room(200) && !b.has_room(300));
    b.session(2, 1, 0, &[b'x'; 600]);
    assert!(b.has_room(200) && !b.has_room(300));
}

#[test]
fn a_split_off_entry_keeps_long_values_that_the_next_batch_changes() {
    let text = |letter: &str| letter.repeat(SHARED_BYTES_MIN);
    let mut b = EffectsBuilder::default();
    let first = b.position();
    b.put_shared(b"k", &text("a").into());
    b.begin_batch();
    let front = b.mark();
    b.supersede(first);
    b.put_shared(b"k", &text("b").into());
    b.release(&front, 0);
    assert_eq!(puts(&b.split(&front).finish(1, 1)), [put("k", &text("a"))]);
    assert_eq!(puts(&b.finish(1, 1)), [put("k", &text("b"))]);
}

#[test]
fn damage_is_an_error_never_a_panic() {
    let entry = sample();
    // The namespaces section is optional, so an entry cut just before it is valid.
    let whole = entry.len() - 1 - 8 - 2;
    for cut in (0..entry.len()).filter(|&cut| cut != whole) {
        assert!(Effects::decode(&entry.slice(..cut)).is_err(), "cut at {cut}");
    }
    for at in 0..entry.len() {
        let mut bytes = entry.to_vec();
        bytes[at] ^= 0x55;
        if let Ok(effects) = Effects::decode(&Bytes::from(bytes)) {
            let _ = (effects.ops().count(), effects.counts(), effects.sessions().count());
            let _ = (effects.slots(), effects.namespaces());
        }
    }
}
