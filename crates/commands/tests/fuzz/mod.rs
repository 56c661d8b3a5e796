//! Fuzzes RESP, the RDB format and JSON paths, and shows that the fuzzer finds planted bugs.

mod json;
mod protocol;
mod rdb;

use std::{hint::black_box, panic};

use command_kit::shard::Shard;
use test_kit::fuzzer::{Fuzzer, Part, allocator::Watched, concat, part};

#[global_allocator]
static ALLOCATOR: Watched = Watched;

/// Runs a command given as words. The word `?` stands for `input`.
fn run(shard: &mut Shard, command: &str, input: &[u8]) -> resp::Reply {
    let argv: Vec<_> =
        command.split(' ').map(|word| if word == "?" { input } else { word.as_bytes() }).collect();
    shard.run(&argv)
}

/// Returns the report about a parser of a length and as many bytes, which has `bug` for a length that is too large.
fn report_of(bug: fn(&[u8], usize)) -> String {
    let check = |parts: &[Part]| {
        let bytes = concat(parts);
        let Some((len, rest)) = bytes.split_first_chunk() else { return false };
        let len = u32::from_le_bytes(*len) as usize;
        if len > rest.len() {
            bug(rest, len);
        }
        len == rest.len()
    };
    let samples = vec![vec![part('r', b"\x02\0\0\0"), part('r', "ab")]];
    let fuzzer = Fuzzer { samples, dictionary: &[b"a"], cases: 16_000, bytes_max: 100 };
    *panic::catch_unwind(|| fuzzer.run(check)).unwrap_err().downcast().unwrap()
}

#[test]
fn planted_bugs_are_reported_with_seed_and_input() {
    let panics = report_of(|rest, len| drop(black_box(rest[..len].to_vec())));
    let allocates = report_of(|_, len| drop(black_box(Vec::<u8>::with_capacity(len))));
    assert!(panics.contains("panicked") && allocates.contains("bytes at once"), "{panics}\n{allocates}");
    for report in [panics, allocates] {
        assert!(report.contains("MIRAFT_FUZZ_SEED=") && report.contains("\n  r \""), "{report}");
    }
}
