//! Model test: whatever is cached, written, forgotten or evicted, each page equals its range of a map.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn key(number: u8) -> Key {
    Key::from(&[number][..])
}

/// Scans the model through the cache, and caches each gap.
fn scan(
    cache: &mut ScanCache,
    model: &BTreeMap<u8, Vec<u8>>,
    direction: Direction,
    mut span: [u8; 2],
) -> Vec<u8> {
    let mut found = Vec::new();
    while span[0] < span[1] {
        let mut visit = |(key, value): Pair<'_>| {
            assert!(value.is_none_or(|value| value == model[&key[0]]));
            found.push(key[0]);
            ControlFlow::Continue(())
        };
        let Some(gap) = cache.scan(Span { direction, from: &span[..1], to: &span[1..] }, &mut visit) else {
            break;
        };
        let (resume, next) = (gap.resume[0], gap.next_page.map(|bound| bound[0]));
        let (from, to) = match direction {
            Direction::Forward => (resume, next.unwrap_or(u8::MAX).min(span[1])),
            Direction::Backward => (next.unwrap_or(0).max(span[0]), resume),
        };
        let (mut pairs, before) = (Pairs::default(), found.len());
        for (key, value) in model.range(from..to) {
            pairs.push((&[*key], Some(value)));
            found.push(*key);
        }
        cache.insert(key(from), key(to), &pairs);
        span = if direction == Direction::Forward { [to, span[1]] } else { [span[0], from] };
        if direction == Direction::Backward {
            found[before..].reverse();
        }
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_kit::rounds(32, 256, 256)))]

    #[test]
    fn a_page_finds_keys_whatever_they_share(steps in prop::collection::vec((any::<bool>(), "(aaaaaa)?[\\x00a]{0,7}"), 1..100)) {
        let (mut pairs, mut model) = (Pairs::default(), Vec::<Vec<u8>>::new());
        for (sets, key) in steps.into_iter().map(|(sets, key)| (sets, key.into_bytes())) {
            let found = model.binary_search(&key);
            prop_assert_eq!(pairs.search(&key), found);
            match found {
                Err(at) if sets => {
                    pairs.set((&key, Some(b"v")));
                    model.insert(at, key);
                }
                Ok(at) | Err(at) if at < model.len() => {
                    pairs.remove(at..at + 1);
                    model.remove(at);
                }
                _ => {}
            }
        }
    }

    #[test]
    fn scans_find_what_the_map_has(steps in prop::collection::vec((0..12u8, 0..40u8, 0..40u8), 1..200), bytes_max in 0..8000usize) {
        let (mut cache, mut model) = (ScanCache { bytes_max, ..ScanCache::default() }, BTreeMap::new());
        for (kind, a, b) in steps {
            let (from, to) = (a.min(b), a.max(b) + 1);
            match kind {
                0..5 => {
                    model.insert(a, vec![b; usize::from(b / 3)]);
                    cache.write(&[a], Some(&model[&a]));
                }
                5..7 => {
                    model.remove(&a);
                    cache.write(&[a], None);
                }
                7 => {
                    model.retain(|key, _| !(from..to).contains(key));
                    cache.delete_range(&[from], &[to]);
                }
                8 => {
                    model.insert(from, vec![1]);
                    cache.forget(&[from], &[to]);
                }
                _ => {
                    let direction = if kind == 9 { Direction::Backward } else { Direction::Forward };
                    let mut expected: Vec<u8> = model.range(from..to).map(|(key, _)| *key).collect();
                    if direction == Direction::Backward {
                        expected.reverse();
                    }
                    prop_assert_eq!(scan(&mut cache, &model, direction, [from, to]), expected);
                    prop_assert!(cache.pages.iter().all(|(start, page)| *start < page.end));
                }
            }
            prop_assert_eq!(cache.bytes, cache.pages.iter().map(|(start, page)| page.bytes(start)).sum::<usize>());
        }
    }
}

#[test]
fn a_queue_leaves_one_page_behind() {
    let (mut cache, model) = (ScanCache::default(), (0..200).map(|key| (key, Vec::new())).collect());
    scan(&mut cache, &model, Direction::Forward, [0, 250]);
    assert!(cache.pages.len() > 40);
    (0..200).for_each(|key| cache.write(&[key], None));
    assert_eq!(cache.pages.len(), 1);
}
