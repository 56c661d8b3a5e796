//! Tests who gets a key, without groups around the state machines.

use proto::v1::{
    FetchedRange, LoanLend, LoanName, LoanRange, LoanRead, LoanRecall, LoanRecords, LoanRequest,
};

use super::*;
use crate::group::store::effects::EffectsBuilder;

const LENDER: GroupId = GroupId(2);

/// Returns a home whose runs, with the ages 20 and 30, both claim one key of another group, and the loan that it asks for.
fn home() -> (Loans, Directory, [Ticket; 2], LoanName) {
    let (mut loans, key, now) =
        (Loans::new(GroupId(1), 0, Planted::default()), key::head(0, b"a"), Instant::now());
    let directory = Directory { groups: vec![(LENDER, SlotSet::all())], ..Directory::default() };
    let tickets = [20, 30]
        .map(|time_ms| loans.wait_queue.add(Work::Wake(time_ms.to_string().into()), ticket(time_ms), now));
    tickets.iter().for_each(|ticket| _ = loans.wait_queue.claim(*ticket, key.clone()));
    loans.borrow(&directory, now);
    let Some((LENDER, Body::Request(request))) = loans.outbox.at_once.pop() else {
        panic!("nothing is asked")
    };
    (loans, directory, tickets, LoanName { key, request: request.id, id: 7 })
}

fn ticket(time_ms: u64) -> Ticket {
    Ticket { time_ms, id: 1 }
}

fn lend(loans: &mut Loans, loan: &LoanName) {
    loans.home.lent(LENDER, LoanLend { loan: Some(loan.clone()), ..LoanLend::default() }, &mut loans.outbox);
}

/// Recalls the loan for a run of this age. Returns true if the home gives it back.
fn gives_back(loans: &mut Loans, directory: &Directory, loan: &LoanName, time_ms: u64) -> bool {
    let recall = LoanRecall { loan: Some(loan.clone()), ticket: ticket(time_ms).encode() };
    loans.home.recalled(LENDER, recall, &mut loans.outbox);
    loans.borrow(directory, Instant::now());
    matches!(loans.outbox.when_applied.pop(), Some((LENDER, Body::GiveBack(_))))
}

#[test]
fn a_held_key_is_for_the_oldest_run_and_goes_back_only_for_an_older_one() {
    let (mut loans, directory, tickets, loan) = home();
    lend(&mut loans, &loan);
    assert_eq!(tickets.map(|ticket| loans.is_at_hand(&loan.key, ticket)), [true, false]);
    assert_eq!([25, 15].map(|time_ms| gives_back(&mut loans, &directory, &loan, time_ms)), [false, true]);
    assert!(!loans.is_at_hand(&loan.key, tickets[0]));
}

#[test]
fn a_recall_that_overtakes_its_loan_is_answered_after_it() {
    let (mut loans, directory, tickets, loan) = home();
    assert!(!gives_back(&mut loans, &directory, &loan, 15));
    lend(&mut loans, &loan);
    assert!(gives_back(&mut loans, &directory, &loan, 25));
    lend(&mut loans, &loan);
    assert!(!loans.is_at_hand(&loan.key, tickets[0]), "a closed request never reopens");
}

#[test]
fn an_old_loan_is_recalled_for_a_command_on_all_keys_and_stops_no_other_loan() {
    let mut loans = Loans::new(LENDER, 0, Planted::default());
    let mut effects = EffectsBuilder::default();
    let mut request = |key: Bytes, time_ms: u64, now: Instant| {
        loans.lender.add_request(
            GroupId(1),
            LoanRequest { key, id: time_ms, ticket: ticket(time_ms).encode(), bytes_max: 0 },
            now,
        );
        loans.lend(&mut effects, (|_: &[u8]| true, true), false, now).len()
    };
    let start = Instant::now();
    assert_eq!(request(key::head(0, b"old"), 10, start), 1);
    assert_eq!(request(all_keys_of(LENDER), 20, start + Timeouts::default().stuck()), 0);
    assert_eq!(request(key::head(0, b"new"), 30, start + Timeouts::default().stuck()), 1);
    let [(_, Body::Recall(recall))] = &loans.outbox.at_once[..] else { panic!("one loan is recalled") };
    assert_eq!((recall.loan.as_ref().unwrap().request, recall.ticket), (10, ticket(20).encode()));
}

#[test]
fn overlapping_long_loans_do_not_starve_a_command_on_all_keys() {
    let mut loans = Loans::new(LENDER, 0, Planted::default());
    let mut effects = EffectsBuilder::default();
    let start = Instant::now();
    let mut request = |loans: &mut Loans, key: Bytes, time_ms: u64, periods: u32| {
        let now = start + periods * Timeouts::default().stuck();
        let request = LoanRequest { key, id: time_ms, ticket: ticket(time_ms).encode(), bytes_max: 0 };
        loans.lender.add_request(GroupId(1), request, now);
        loans.lend(&mut effects, (|_: &[u8]| true, true), false, now).pop()
    };
    let (_, first) = request(&mut loans, key::head(0, b"first"), 10, 0).unwrap();
    assert!(request(&mut loans, all_keys_of(LENDER), 20, 1).is_none());
    assert!(request(&mut loans, key::head(0, b"second"), 30, 1).is_some());
    loans.lender.end(&first, &mut EffectsBuilder::default());
    assert!(request(&mut loans, key::head(0, b"third"), 40, 2).is_none());
}

#[test]
fn a_reservation_waits_for_a_distant_home_whose_waiters_precede_later_commands() {
    let mut loans = Loans::new(LENDER, 0, Planted::default());
    loans.follow_slots(&SlotSet::all());
    loans.follow_latency(Duration::from_millis(600));
    let (key, start) = (key::head(0, b"a"), Instant::now());
    loans.reserve(&key, GroupId(1), 5000);
    assert!(loans.wake_time_ms(5600) < 5000);
    loans.end_reservations(start + Duration::from_secs(2));
    assert!(loans.reserved.has(&key));
    loans.end_reservations(Instant::now() + loans.timeouts.reservation());
    assert!(loans.reserved.is_empty());
}

#[test]
fn written_keys_are_noted_once_in_the_order_of_their_first_writes() {
    let mut loans = Loans::new(GroupId(1), 0, Planted::default());
    let names = [b"a", b"b", b"c"].map(|name| key::head(0, name));
    for name in names.iter().chain(names.iter().rev()) {
        loans.home.written.set(name, Some(Bytes::from_static(b"value")));
        loans.note_written(name);
    }
    assert_eq!(loans.reserved.written.len(), names.len());
    assert_eq!(loans.take_written(false, 0), names);
}

#[test]
fn withheld_records_are_taken_while_a_script_waits_for_others() {
    let (mut loans, _, _, loan) = home();
    lend(&mut loans, &loan);
    let key = loan.key.clone();
    loans.home.read(&key, LoanRead::default(), &mut loans.outbox, Instant::now());
    assert!(loans.home.is_reading(&key));
    let range = LoanRange { from: key.clone(), to: [&key[..], &[0]].concat().into(), ..LoanRange::default() };
    let fetched_ranges = vec![FetchedRange { range: Some(range), ..FetchedRange::default() }];
    loans.home.add_awaited(LoanRecords { loan: Some(loan), fetched_ranges });
    assert!(!loans.home.is_reading(&key));
}

#[test]
fn a_low_memory_limit_still_lets_a_run_borrow_many_keys() {
    let mut loans = Loans::new(GroupId(1), 0, Planted::default());
    loans.home.bytes_max = 4 << 20;
    let key = key::head(0, b"a");
    let are_refused = [100_000, 100_001].map(|count| loans.are_too_many(std::iter::repeat_n(&key, count)));
    assert_eq!(are_refused, [false, true]);
}
