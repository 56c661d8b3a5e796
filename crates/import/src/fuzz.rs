//! Fuzzes append-only files and their manifests, through all steps of an import that come before the first write.

use std::{collections::BTreeSet, fs, io::Write as _, path::Path};

use datatypes::rdb::{self, file::Key};
use flate2::{Compression, write::GzEncoder};
use resp::encode::{put_bulk, put_head};
use test_kit::fuzzer::{Fuzzer, Part, allocator::Watched, concat, part};

use crate::{files, manifest::Manifest, replay::Replay, source::Source, survey::Survey};

#[global_allocator]
static ALLOCATOR: Watched = Watched;

/// An RDB file without a checksum that has the key `old`.
const BASE: &[u8] = b"REDIS0011\xFA\x08aof-base\xC0\x01\xFE\0\0\x03old\x011\xFF\0\0\0\0\0\0\0\0";

/// Encodes the words of `text` as a command.
fn command(text: &[u8]) -> Vec<u8> {
    let words = text.split(|&byte| byte == b' ');
    let mut bytes = Vec::new();
    put_head(&mut bytes, b'*', words.clone().count());
    words.for_each(|word| put_bulk(&mut bytes, word));
    bytes
}

/// Returns the keys that an import of `path` would write.
fn keys(path: &Path) -> anyhow::Result<Vec<Key>> {
    let source = Source::open(&files::sets(&[path.to_owned()])?[0], path, |_, _| Box::new(|_, _| {}))?;
    let survey = Survey::of(&source)?;
    survey.check(&[])?;
    let mut replay = Replay::run(&source, survey, 1_800_000_000_000)?;
    let mut keys = Vec::new();
    let collected = replay.for_each_key(&source, "collecting", |key| {
        keys.push(key);
        Ok(())
    });
    collected.expect("a file that has passed the check is imported to its end");
    Ok(keys)
}

#[test]
fn fuzz_append_only_files() {
    // A part of kind `c` has the words of a command, and one of kind `r` is taken as it is.
    let commands = |text: &str| text.split(';').map(|words| part('c', words)).collect::<Vec<_>>();
    let samples = vec![
        commands("SELECT 0;SET a 1 PXAT 4102444800000;INCRBY a 5;MULTI;RENAME a b;MOVE b 3;EXEC;SWAPDB 3 4"),
        commands("RPUSH a x y 3;LSET a 1 z;SADD s 1 2;SORT s STORE a;ZADD z 1.5 m;ZUNIONSTORE y 2 z s;DEL s"),
        commands(
            "HSET h f 1 g 2;HPEXPIREAT h 4102444800000 FIELDS 1 f;JSON.SET j $ [1];PFADD p a;FLUSHDB;SET a 1",
        ),
        commands(
            "XADD x 1-1 f v;XGROUP CREATE x g 0;XCLAIM x g c 0 1-1 TIME 5 RETRYCOUNT 1 FORCE JUSTID LASTID 1-1;\
             XSETID x 9-0 ENTRIESADDED 7 MAXDELETEDID 2-0;XTRIM x MAXLEN 5;PEXPIREAT x 4102444800000",
        ),
        commands("FUNCTION LOAD #!lua\tname=a;FUNCTION DELETE a;FUNCTION FLUSH;SCRIPT FLUSH;SET a 1 EX 9"),
        [vec![part('r', BASE), part('r', "#TS:1700000000\r\n")], commands("INCR old;COPY old new DB 1")]
            .concat(),
        vec![
            part('r', command(b"SET a 1")),
            part('r', command(b"MULTI")),
            part('r', "*2\r\n$4\r\nINCR\r\n$1"),
        ],
    ];
    let dictionary: &[&[u8]] =
        &[b" ", b"\r\n", b"*", b"$", b"#", b"\0", b" a", b" 0", b"MULTI", b"EXEC", b"REDIS0011"];
    let dir = tempfile::tempdir().unwrap();
    let plain = dir.path().join("plain");
    let packed = dir.path().join("packed");
    Fuzzer { samples, dictionary, cases: 600, bytes_max: 2000 }.run(|parts| {
        let encode = |(kind, bytes): &Part| if *kind == 'c' { command(bytes) } else { bytes.clone() };
        let bytes: Vec<u8> = parts.iter().flat_map(encode).collect();
        fs::write(&plain, &bytes).unwrap();
        let Ok(found) = keys(&plain) else { return false };
        assert!(found.iter().all(|key| rdb::restore(&key.payload).is_ok()));
        let mut members = Vec::new();
        for half in bytes.chunks(1 + bytes.len() / 2) {
            let mut member = GzEncoder::new(&mut members, Compression::none());
            member.write_all(half).unwrap();
            member.finish().unwrap();
        }
        fs::write(&packed, &members).unwrap();
        // Payloads may differ between two runs, because they list the members of large sets in any order.
        let places = |keys: Vec<Key>| keys.into_iter().map(|key| (key.db, key.name, key.expiry_ms));
        assert!(
            bytes.starts_with(super::input::GZIP_MAGIC) || places(keys(&packed).unwrap()).eq(places(found))
        );
        true
    });
}

#[test]
fn fuzz_manifests() {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in [
        ("a b.1.incr.aof", command(b"SET old 0")),
        ("a b.2.base.rdb", BASE.to_vec()),
        ("a b.2.incr.aof", command(b"APPEND old 2")),
        ("a b.3.incr.aof", command(b"APPEND old 3")),
    ] {
        fs::write(dir.path().join(name), bytes).unwrap();
    }
    let manifest = "file \"a b.2.base.rdb\" seq 2 type b\nfile 'a b.1.incr.aof' seq 1 type h\n# note\r\n\
                    file \"a\\x20b.2.incr.aof\" seq 2 type i startoffset 7\nfile \"a b.3.incr.aof\" seq 3 type i\n";
    let pieces = |end: char| manifest.split_inclusive(end).map(|text| part('r', text)).collect::<Vec<_>>();
    let dictionary: &[&[u8]] =
        &[b" ", b"\n", b"\"", b"\\", b"#", b"/", b"..", b"\0", b"b", b"i", b"h", b" type h"];
    let path = dir.path().join("a b.manifest");
    let newest = "a b.3.incr.aof";
    Fuzzer { samples: vec![pieces(' '), pieces('\n')], dictionary, cases: 1500, bytes_max: 1000 }.run(
        |parts| {
            fs::write(&path, concat(parts)).unwrap();
            let Ok(sets) = files::sets(&[dir.path().to_owned()]) else { return false };
            let files = &sets[0].files;
            assert!(files.iter().all(|file| file.is_file() && file.parent() == Some(dir.path())));
            assert_eq!(files.iter().collect::<BTreeSet<_>>().len(), files.len(), "a file is applied twice");
            assert!(Manifest::read(&path).unwrap().lists(newest), "the latest writes are left out");
            keys(dir.path()).is_ok()
        },
    );
}
