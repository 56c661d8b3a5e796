//! Tests the bookings and verdicts without an evaluator.

use std::time::Duration;

use commands::{Id, wire::bundle::place};
use planted::Planted;
use proto::v1::{BundleBooking, BundleReport, BundleVerdict, BundleVerdicts, Leg};

use super::*;
use crate::group::loans::Directory;

const HOME: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
const TIMEOUT: Duration = Duration::from_secs(1);
const DEADLINE_MS: u64 = 100;

/// Returns a leg that increments the keys of each run. A key's name is one character.
fn leg(bundle: u64, runs: &[&str]) -> Batch {
    let mut leg = Leg { bundle, home: HOME.0, legs: 2, places: Vec::new() };
    let mut commands = Vec::new();
    let mut follows = Vec::new();
    for (run, keys) in (0..).zip(runs) {
        for (index, name) in (0..).zip(keys.as_bytes().chunks(1)) {
            wire::put_command(&mut commands, Id::Incr as u16, 0, 0, &[name]);
            leg.places.push(place(run, index));
            follows.push(u8::from(index > 0));
        }
    }
    let leg = Some(Box::new(leg));
    Batch {
        session: bundle,
        seq: 1,
        commands: commands.into(),
        follows: follows.into(),
        leg,
        ..Batch::default()
    }
}

fn book(bookings: &mut Bookings, bundle: u64, keys: &str, time_ms: u64) {
    let batch = leg(bundle, &[keys]);
    let selection = Selection::of(&batch, |_, _| true).unwrap();
    bookings.add(batch, selection, time_ms, Instant::now());
}

fn commits(confirmed: u64, bundles: &[u64]) -> BundleVerdicts {
    let commit = |&bundle: &u64| BundleVerdict { bundle, commit_ms: Some(50), cuts: Vec::new() };
    BundleVerdicts { confirmed, verdicts: bundles.iter().map(commit).collect() }
}

/// Ends the decided legs in entry 1, and returns their bundles.
fn execute(bookings: &mut Bookings, verdicts: BundleVerdicts) -> Vec<u64> {
    let effects = &mut EffectsBuilder::default();
    let mut executed = Vec::new();
    bookings.receive(HOME, verdicts, effects);
    while let Some((bundle, _)) = bookings.next_decided(effects) {
        bookings.begin(bundle, Planted::default());
        bookings.end(1, effects);
        executed.push(bundle);
    }
    executed
}

fn report(done: u64, bundle: u64) -> BundleReport {
    let booking = BundleBooking { bundle, legs: 2, deadline_ms: DEADLINE_MS, cuts: Vec::new() };
    BundleReport { done, bookings: vec![booking], declined: Vec::new() }
}

fn decide(verdicts: &mut Verdicts, time_ms: u64, now: Instant) -> Vec<u64> {
    verdicts.decide(Some(time_ms), TIMEOUT, &mut EffectsBuilder::default(), now)
}

#[test]
fn a_cut_ends_only_its_own_run_and_an_incomplete_leg_is_not_booked() {
    let mut batch = leg(7, &["axb", "cd", "xx"]);
    let selection = Selection::of(&batch, |_, name| !name.ends_with(b"x")).unwrap();
    assert_eq!(selection.cuts, [place(0, 1), place(2, 0)]);
    assert_eq!(selection.keys, [b"a", b"c", b"d"].map(|name| hash_of(&key::head(0, name))));
    for keys in ["abcdef", "abcdefgh"] {
        batch.commands = leg(7, &[keys]).commands;
        assert!(Selection::of(&batch, |_, _| true).is_none());
    }
}

#[test]
fn records_come_back_equal() {
    let batch = Batch { limits: vec![-2, 128], ..leg(7, &["ab", "c"]) };
    let booking = BundleBooking { bundle: 7, legs: 2, deadline_ms: 9, cuts: vec![place(1, 0)] };
    let stored = records::encode_booking(&batch, &booking);
    assert_eq!(records::decode_booking(7, &stored), Some((batch, booking)));
    let mut open = commits(3, &[u64::MAX]);
    open.verdicts.push(BundleVerdict { bundle: 8, commit_ms: None, cuts: vec![1, 2] });
    assert_eq!(records::decode_verdicts(&records::encode_verdicts(&open)), Some(open));
}

#[test]
fn legs_run_once_in_the_order_of_their_verdicts_and_keep_their_keys_until_that_is_applied() {
    let mut bookings = Bookings::default();
    (7..=9).for_each(|bundle| book(&mut bookings, bundle, "a", 0));
    assert_eq!(execute(&mut bookings, commits(0, &[9, 7])), [9, 7]);
    assert_eq!(execute(&mut bookings, commits(1, &[7, 8])), [8]);
    assert!(execute(&mut bookings, commits(0, &[9])).is_empty());
    assert!(!bookings.release(0) && bookings.has_keys());
    assert!(bookings.release(1) && !bookings.has_keys());
}

#[test]
fn a_waiter_runs_between_the_earlier_and_the_later_bookings_also_in_time() {
    let mut bookings = Bookings::default();
    book(&mut bookings, 7, "a", 10);
    assert!(bookings.waiter(&leg(0, &["aa"]).commands).is_none());
    let waiter = bookings.waiter(&leg(0, &["a"]).commands).unwrap();
    book(&mut bookings, 8, "a", 20);
    execute(&mut bookings, commits(0, &[7]));
    assert_eq!(bookings.time_for(waiter), None);
    bookings.release(1);
    assert_eq!(bookings.time_for(waiter), Some(50));
}

#[test]
fn no_report_revives_a_cancelled_bundle() {
    let mut verdicts = Verdicts::default();
    let now = Instant::now();
    verdicts.receive(OTHER, report(0, 7), now);
    assert!(decide(&mut verdicts, 0, now).is_empty() && verdicts.take_due().is_empty());
    decide(&mut verdicts, 0, now + TIMEOUT);
    assert_eq!(verdicts.take_due()[0].1.verdicts[0].commit_ms, None);
    verdicts.receive(HOME, report(0, 7), now);
    for late in [report(0, 7), report(1, 8), report(0, 7)] {
        verdicts.receive(OTHER, late, now);
        assert!(decide(&mut verdicts, 0, now).is_empty());
    }
}

#[test]
fn a_complete_bundle_is_committed_until_its_deadline() {
    for (time_ms, committed) in [(DEADLINE_MS, vec![7]), (DEADLINE_MS + 1, Vec::new())] {
        let mut verdicts = Verdicts::default();
        let now = Instant::now();
        [HOME, OTHER].into_iter().for_each(|group| verdicts.receive(group, report(0, 7), now));
        assert_eq!(decide(&mut verdicts, time_ms, now), committed);
        assert_eq!(verdicts.take_due().len(), 2);
    }
}

#[test]
fn a_home_or_a_group_that_was_set_back_adopts_the_number_of_the_other() {
    let mut verdicts = Verdicts::default();
    verdicts.receive(OTHER, report(5, 7), Instant::now());
    verdicts.receive(OTHER, report(0, 7), Instant::now());
    let mut bookings = Bookings::default();
    execute(&mut bookings, verdicts.take_due().remove(0).1);
    assert_eq!(bookings.take_reports()[0].1.done, 5);
}

#[test]
fn the_removal_of_a_home_cancels_its_bookings() {
    let mut bookings = Bookings::default();
    book(&mut bookings, 7, "a", 0);
    bookings.repeat(&Directory { next_id: 3, ..Directory::default() });
    assert!(bookings.next_decided(&mut EffectsBuilder::default()).unwrap().1.commands.is_empty());
}

#[test]
fn the_counter_of_a_removed_home_is_deleted_after_its_last_booking() {
    let mut bookings = Bookings::default();
    let directory = Directory { next_id: 3, ..Directory::default() };
    let effects = &mut EffectsBuilder::default();
    book(&mut bookings, 7, "a", 0);
    execute(&mut bookings, commits(0, &[7]));
    bookings.forget_removed(&directory, effects);
    assert!(effects.is_empty());
    bookings.release(1);
    bookings.forget_removed(&directory, effects);
    assert!(!effects.is_empty() && bookings.is_idle());
}
