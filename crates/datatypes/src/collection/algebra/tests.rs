//! Tests set algebra against ordered maps, with inputs in every stored form, and counts what it reads and writes.

use std::collections::BTreeMap;

use proptest::prelude::*;
use topology::Format;

use super::*;
use crate::check::check_invariants;
use crate::collection::ListpackLimits;
use crate::counting::Counting;
use crate::{Keyspace, Reader, Type, WriteView, mem::MemKv};

const LIMITS: ListpackLimits = ListpackLimits { entries: 12, value_bytes: 8 };

/// The way in which an input is written.
#[derive(Debug, Clone, Copy)]
enum Form {
    Singly,
    /// The first half of the members is added at once.
    Packed,
    Sorted,
    SortedAtOnce,
}

type Input = BTreeMap<Vec<u8>, f64>;

fn open(kv: &mut dyn WriteView, key: &[u8]) -> Elements {
    let record = Reader::new(kv, 0, 1).lookup(key).unwrap();
    record.map_or(Elements::None, |record| Elements::of(&record, 0, key).unwrap())
}

fn write(kv: &mut dyn WriteView, key: &[u8], form: Form, input: &Input) -> Elements {
    let mut keyspace = Keyspace::new(kv, 0, 1, 1);
    let entry = keyspace.entry(key).unwrap();
    if let Form::Sorted | Form::SortedAtOnce = form {
        let mut set = keyspace.create_sorted(entry, LIMITS, None);
        let elements = input.iter().map(|(member, score)| (*score, &member[..]));
        if matches!(form, Form::Sorted) || !set.fill(elements.clone()).unwrap() {
            elements.for_each(|(score, member)| assert!(set.put(member, score).unwrap()));
        }
        set.save();
    } else {
        let mut set = keyspace.create(entry, Type::Set, LIMITS, None);
        let members = Vec::from_iter(input.keys().map(Vec::as_slice));
        let (first, rest) = members.split_at(if let Form::Packed = form { members.len() / 2 } else { 0 });
        assert_eq!(set.add_all(first, LIMITS.entries).unwrap(), first.len());
        rest.iter().for_each(|member| assert!(set.add(member, LIMITS.entries).unwrap()));
        set.save();
    }
    open(kv, key)
}

/// Returns a name, some of which are too long for a pack. The first two have the same position.
fn name(number: u32) -> Vec<u8> {
    match number {
        0 | 1 => COLLIDING[number as usize].into(),
        _ => format!("{number:0width$}", width = number as usize % 9).into(),
    }
}

/// Two names with one position, which a sorted set and a set have in opposite orders.
const COLLIDING: [&str; 2] = ["c10518", "c1a8b9"];

fn input() -> impl Strategy<Value = (Form, Input)> {
    let form = prop::sample::select(&[Form::Singly, Form::Packed, Form::Sorted, Form::SortedAtOnce][..]);
    let members = |range, most| prop::collection::btree_map(0..range, -3..3i8, 0..most);
    (form, prop_oneof![members(20u32, 10usize), members(60, 60), members(300, 300)]).prop_map(
        |(form, members)| {
            let is_sorted = matches!(form, Form::Sorted | Form::SortedAtOnce);
            let score = |score: i8| if is_sorted { f64::from(score) } else { 1.0 };
            (form, members.into_iter().map(|(number, it)| (name(number), score(it))).collect())
        },
    )
}

fn expected(operation: Operation, inputs: &[(Form, Input)]) -> BTreeMap<Vec<u8>, Vec<(usize, f64)>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (at, (_, input)) in inputs.iter().enumerate() {
        input.iter().for_each(|(member, score)| all.entry(member.clone()).or_default().push((at, *score)));
    }
    all.retain(|_, scores| match operation {
        Operation::Union => true,
        Operation::Intersection => scores.len() == inputs.len(),
        Operation::Difference => matches!(scores[..], [(0, _)]),
    });
    all
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::cases(600), failure_persistence: None, ..Default::default() })]

    #[test]
    fn results_match_the_model(inputs in prop::collection::vec(input(), 1..5), format in prop_oneof![Just(13), Just(14)]) {
        let mut kv = MemKv::default();
        kv.format = Some(Format(format));
        let stored = Vec::from_iter((0..).zip(&inputs).map(|(key, (form, input))| write(&mut kv, &[key], *form, input)));
        for operation in [Operation::Union, Operation::Intersection, Operation::Difference] {
            let expected = expected(operation, &inputs);
            let mut found = Vec::new();
            Combination::new(operation, &stored).unwrap().each(&mut kv, &mut |member| {
                found.push((member.name.to_vec(), member.scores.to_vec()));
                ControlFlow::Continue(())
            }).unwrap();
            found.sort_by(|a, b| a.0.cmp(&b.0));
            prop_assert_eq!(found, Vec::from_iter(expected.clone()), "{:?}", operation);

            let mut keyspace = Keyspace::new(&mut kv, 0, 1, 2);
            let entry = keyspace.entry(b"result").unwrap();
            let mut set = keyspace.create(entry, Type::Set, LIMITS, None);
            set.fill(Combination::new(operation, &stored).unwrap(), LIMITS.entries).unwrap();
            set.replace();
            check_invariants(&kv);
            let result = open(&mut kv, b"result");
            prop_assert!(format == 14 || !matches!(&result, Elements::Large(large) if large.has_packs()));
            let mut members = Vec::from_iter(result.all(&mut kv).unwrap().into_iter().map(|it| it.name.to_vec()));
            members.sort();
            prop_assert_eq!(members, Vec::from_iter(expected.into_keys()));
        }
    }
}

#[test]
fn the_colliding_names_collide() {
    assert_eq!(position(COLLIDING[0].as_bytes()), position(COLLIDING[1].as_bytes()));
}

fn numbers(numbers: impl Iterator<Item = u32>) -> Input {
    numbers.map(|number| (format!("m{number}").into(), 1.0)).collect()
}

#[test]
fn a_much_larger_input_is_looked_up_and_a_caller_that_stops_early_reads_little() {
    let mut kv = Counting::default();
    let few = write(&mut kv, b"few", Form::Singly, &numbers(0..20));
    let many = write(&mut kv, b"many", Form::Singly, &numbers(0..5000));
    for (first, wanted) in [(&few, 20), (&many, 1)] {
        let mut seen = 0;
        (kv.reads, kv.pairs) = (0, 0);
        let mut visit = |_: Member<'_>| {
            seen += 1;
            if seen < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        Combination::new(Operation::Intersection, [first, &many]).unwrap().each(&mut kv, &mut visit).unwrap();
        assert!(seen == wanted && kv.reads + kv.pairs < 100, "{} reads of {} pairs", kv.reads, kv.pairs);
    }
}

#[test]
fn small_inputs_keep_their_order() {
    let mut kv = MemKv::default();
    let inputs =
        [(b"a", 3..7), (b"b", 0..6)].map(|(key, range)| write(&mut kv, key, Form::Singly, &numbers(range)));
    for (operation, expected) in [
        (Operation::Union, "m3m4m5m6m0m1m2"),
        (Operation::Intersection, "m3m4m5"),
        (Operation::Difference, "m6"),
    ] {
        let mut found = Vec::new();
        let mut visit = |member: Member<'_>| {
            found.extend_from_slice(member.name);
            ControlFlow::Continue(())
        };
        Combination::new(operation, &inputs).unwrap().each(&mut kv, &mut visit).unwrap();
        assert_eq!(found, expected.as_bytes());
    }
}

#[test]
fn a_window_holds_few_long_names() {
    const NAME_BYTES: usize = 1000;
    let mut kv = MemKv::default();
    let long = Input::from_iter((0..100).map(|number| (format!("{number:NAME_BYTES$}").into(), 1.0)));
    let inputs = [(b"a", &long), (b"b", &numbers(0..200)), (b"c", &long)];
    let inputs = inputs.map(|(key, input)| write(&mut kv, key, Form::Singly, input));
    for (operation, [first, second], expected) in [
        (Operation::Union, [1, 0], 300),
        (Operation::Intersection, [0, 2], 100),
        (Operation::Difference, [1, 0], 200),
    ] {
        let mut result = Combination::new(operation, [&inputs[first], &inputs[second]]).unwrap();
        let mut count = 0;
        while !result.is_done() {
            let mut visit = |_: Member<'_>| {
                count += 1;
                ControlFlow::Continue(())
            };
            assert!(result.advance(&mut kv, &mut visit).unwrap().is_continue());
            assert!(result.candidates.names.len().max(result.others.names.len()) < 2 * NAME_BYTES);
        }
        assert_eq!(count, expected, "{operation:?}");
    }
}
