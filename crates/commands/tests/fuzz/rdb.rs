//! Fuzzes DUMP payloads and RDB files.
//!
//! A part of kind `r` is taken as it is, and one of kind `s` gets its length. A run of parts of kind `l` or `z`
//! becomes a listpack or a ziplist.

use bytes::BytesMut;
use command_kit::shard::Shard;
use datatypes::rdb::{
    self,
    file::{FileError, HEADER_BYTES, Item, Reader},
};
use resp::Reply;
use test_kit::fuzzer::{Fuzzer, Part, concat, part, words};

use super::run;

/// Returns the sample files that Redis and Valkey have written.
fn files() -> [Vec<u8>; 3] {
    let directory = test_kit::repository_path("tests/import");
    ["redis-6.2.rdb", "redis-8.8.rdb", "valkey-9.1.rdb"]
        .map(|name| std::fs::read(directory.join(name)).unwrap())
}

/// The size above which an item of those files is no sample, in bytes.
const ITEM_BYTES_MAX: usize = 500;

const DICTIONARY: &[&[u8]] = &[
    b"",
    b"0",
    b"nan",
    b"-inf",
    b"\xFF",
    b"\xFE",
    b"\xC0\x01",
    b"\x80\x1F\xFF\xFF\xFF",
    b"\x81\0\0\x01\0\0\0\0\0",
    b"\x81\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF",
    b"\xC3\x02\x80\x1F\xFF\xFF\xFF\0a",
    b"\xC3\x05\x41\x09\0a\xE0\xFF\0",
];

/// Commands that read and change a value of each type. Those for other types are refused.
const USES: &[&str] = &[
    "APPEND k x",
    "LRANGE k 0 -1",
    "LINSERT k AFTER a x",
    "RPOP k",
    "SMEMBERS k",
    "SADD k 2 x",
    "SPOP k",
    "HGETALL k",
    "HTTL k FIELDS 1 f",
    "HSET k f 1",
    "HDEL k g",
    "ZRANGE k 0 -1 WITHSCORES",
    "ZINCRBY k 1 a",
    "ZPOPMIN k",
    "JSON.GET k $..*",
    "XINFO STREAM k FULL",
    "XINFO GROUPS k",
    "XADD k * f v",
    "XREADGROUP GROUP group bob STREAMS k >",
    "XAUTOCLAIM k group bob 0 0",
    "XACK k group 1-1",
    "XDEL k 1-1",
    "XTRIM k MAXLEN ~ 1",
    "XTRIM k MAXLEN 0",
    "XGROUP DELCONSUMER k group alice",
];

fn string(bytes: &[u8]) -> Vec<u8> {
    [&[0x80][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn listpack(items: &[Part]) -> Vec<u8> {
    let mut body = Vec::new();
    for (_, item) in items {
        let len = 5 + item.len();
        body.extend([&[0xF0][..], &(item.len() as u32).to_le_bytes(), item].concat());
        body.extend(if len < 128 { vec![len as u8] } else { vec![(len >> 7) as u8, len as u8 | 0x80] });
    }
    [&(7 + body.len() as u32).to_le_bytes()[..], &(items.len() as u16).to_le_bytes(), &body, &[0xFF]].concat()
}

fn ziplist(items: &[Part]) -> Vec<u8> {
    let (mut body, mut last) = (Vec::new(), 0);
    for (_, item) in items {
        let before = (body.len() - last) as u32;
        last = body.len();
        body.extend([&[0xFE][..], &before.to_le_bytes(), &string(item)].concat());
    }
    let sizes = [11 + body.len() as u32, 10 + last as u32].map(u32::to_le_bytes).concat();
    [&sizes[..], &(items.len() as u16).to_le_bytes(), &body, &[0xFF]].concat()
}

fn assemble(parts: &[Part]) -> Vec<u8> {
    let encode = |run: &[Part]| match run[0].0 {
        's' => run.iter().flat_map(|(_, bytes)| string(bytes)).collect(),
        'l' => string(&listpack(run)),
        'z' => string(&ziplist(run)),
        _ => concat(run),
    };
    parts.chunk_by(|a, b| a.0 == b.0).flat_map(encode).collect()
}

/// Returns values in the encodings that the files lack, and with parts that can change their lengths.
fn values() -> Vec<Vec<Part>> {
    let raw = |bytes: &[u8]| vec![part('r', bytes)];
    let (id, time) = (b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01", &4_102_444_800_000u64.to_le_bytes());
    let stream = [
        raw(b"\x15\x01\x10"),
        raw(id),
        words('l', "2 1 1 f 0 2 0 0 v 4 3 1 0 v 4 0 2 0 1 g w 6"),
        // The length, the last, first and greatest deleted ids, and the numbers of added entries and of groups.
        [&b"\x02"[..], b"\x03", b"\x01", b"\x01\x01", b"\x02\x01", b"\x03", b"\x01"].map(raw).concat(),
        words('s', "group"),
        [&b"\x01"[..], b"\x01", b"\x01", b"\x01", id, time, b"\x01", b"\x01"].map(raw).concat(),
        words('s', "alice"),
        [&time[..], time, b"\x01", id].map(raw).concat(),
    ];
    vec![
        stream.concat(),
        [raw(b"\x01\x02"), words('s', "a 1")].concat(),
        [raw(b"\x02\x03"), words('s', "a 1 2")].concat(),
        [raw(b"\x03\x02"), words('s', "a"), raw(b"\x031.5"), words('s', "b"), raw(b"\xFE")].concat(),
        [raw(b"\x04\x02"), words('s', "f 1 g 2")].concat(),
        [raw(b"\x05\x01"), words('s', "a"), raw(&1.5f64.to_le_bytes())].concat(),
        [
            raw(b"\x07\x81\x45\xE2\x52\x38\xDF\x91\x2C\x03\x05"),
            words('s', r#"{"a":[1,2.5e3,"x"]}"#),
            raw(b"\0"),
        ]
        .concat(),
        vec![part('r', b"\x09"), part('s', b"\x01\x01f\x01\0v\xFF")],
        [raw(b"\x0A"), words('z', "a 1 b")].concat(),
        vec![part('r', b"\x0B"), part('s', b"\x02\0\0\0\x02\0\0\0\x01\0\x02\0")],
        [raw(b"\x0C"), words('z', "a 1 b 2.5")].concat(),
        [raw(b"\x0D"), words('z', "f 1 g 2")].concat(),
        [raw(b"\x10"), words('l', "f 1 g 2")].concat(),
        [raw(b"\x11"), words('l', "a 1 b inf")].concat(),
        [raw(b"\x12\x02\x02"), words('l', "a 1"), raw(b"\x01"), words('s', "plain")].concat(),
        [raw(b"\x14"), words('l', "a 1 2")].concat(),
        [raw(b"\x18"), raw(time), raw(b"\x02\x01"), words('s', "f 1"), raw(b"\0"), words('s', "g 2")]
            .concat(),
        [raw(b"\x19"), raw(time), words('l', "f 1 4102444800000 g 2 0")].concat(),
        [raw(b"\x1D\0"), words('l', "f g"), raw(b""), words('l', "7 x y")].concat(),
    ]
}

/// Returns the items of a file with their bytes, if the file arrives in pieces of `step` bytes.
fn items(file: &[u8], step: usize) -> Result<Vec<(Item, &[u8])>, FileError> {
    let mut reader = Reader::new(file.first_chunk().ok_or(FileError::Header)?)?;
    let (mut items, mut start, mut end) = (Vec::new(), HEADER_BYTES, HEADER_BYTES);
    while !matches!(items.last(), Some((Item::End, _))) {
        match reader.next_item(&file[start..end])? {
            Some((item, consumed)) => {
                items.push((item, &file[start..start + consumed]));
                start += consumed;
            }
            None if end == file.len() => break,
            None => end = file.len().min(end + step),
        }
    }
    Ok(items)
}

fn short_items(file: &[u8]) -> impl Iterator<Item = (Item, &[u8])> {
    let is_sample = |(item, bytes): &(Item, &[u8])| *item != Item::End && bytes.len() <= ITEM_BYTES_MAX;
    items(file, file.len()).unwrap().into_iter().filter(is_sample)
}

/// Restores a payload as the key `k`, checks that DUMP and RESTORE keep the value, and uses the value.
fn is_restored(payload: &[u8]) -> bool {
    let shard = &mut Shard::default();
    if run(shard, "RESTORE k 0 ?", payload) != Reply::OK {
        return false;
    }
    shard.check_invariants();
    if let Reply::Bulk(dumped) = run(shard, "DUMP k", b"") {
        let copy = &mut Shard::default();
        assert_eq!(run(copy, "RESTORE k 0 ?", &dumped), Reply::OK);
        assert_eq!(contents(&run(copy, "DUMP k", b"")), contents(&Reply::Bulk(dumped)));
    }
    for command in USES {
        run(shard, command, b"");
    }
    shard.check_invariants();
    true
}

/// Returns the elements in a reply of DUMP, in an order that does not depend on the encoding.
fn contents(dumped: &Reply) -> Vec<String> {
    fn all<T: std::fmt::Debug>(elements: impl IntoIterator<Item = T>) -> Vec<String> {
        let mut texts: Vec<_> = elements.into_iter().map(|element| format!("{element:?}")).collect();
        texts.sort();
        texts
    }
    let Reply::Bulk(payload) = dumped else { panic!("DUMP gave {dumped:?}") };
    match rdb::restore(payload).unwrap() {
        rdb::Value::Hash(fields) => all(fields.iter().map(|field| (&field.name, &field.value, None::<u64>))),
        rdb::Value::ExpiringHash(fields) => {
            all(fields.iter().map(|field| (&field.name, &field.value, field.expiry_ms)))
        }
        rdb::Value::Set(set) => all(set.members),
        rdb::Value::SortedSet(elements) => all(elements),
        other => all([other]),
    }
}

#[test]
fn fuzz_dump_payloads() {
    // The first part is the RDB version.
    let mut samples: Vec<_> =
        values().into_iter().map(|value| [vec![part('v', [15])], value].concat()).collect();
    for (item, _) in files().iter().flat_map(|file| short_items(file)) {
        let Item::Key(key) = item else { continue };
        let body = rdb::unseal(&key.payload).unwrap();
        samples.push(vec![part('v', [key.payload[body.len()]]), part('r', body)]);
    }
    Fuzzer { samples, dictionary: DICTIONARY, cases: 5000, bytes_max: 4000 }.run(|parts| {
        let mut payload = BytesMut::from(&assemble(&parts[1..])[..]);
        rdb::seal(&mut payload, parts[0].1.first().map_or(rdb::VERSION, |&version| version.into()));
        if let Ok(codes) = rdb::restore_libraries(&payload) {
            assert_eq!(
                rdb::restore_libraries(&rdb::dump_libraries(codes.iter().map(Vec::as_slice))),
                Ok(codes)
            );
        }
        is_restored(&payload)
    });
}

/// Returns the checksum of the RDB format, computed bit by bit.
fn crc64(bytes: &[u8]) -> u64 {
    let shift = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * 0x95ac_9329_ac4b_c9b5);
    bytes.iter().fold(0, |crc, &byte| (0..8).fold(crc ^ u64::from(byte), shift))
}

#[test]
fn fuzz_rdb_files() {
    let mut samples = Vec::new();
    for file in &files() {
        let items: Vec<_> = short_items(file).map(|(_, bytes)| part('r', bytes)).collect();
        samples.extend(items.chunks(6).map(|items| [&[part('r', &file[..HEADER_BYTES])], items].concat()));
    }
    for mut value in values() {
        let kind = value[0].1.remove(0);
        samples.push([vec![part('r', "REDIS0015"), part('r', [kind]), part('s', "k")], value].concat());
    }
    let others: [&[u8]; 7] = [
        b"REDIS0015",
        b"\xF2\x07\x02\x01f\x01g",
        b"\x20\x01a\x07\x01x\x01y",
        b"\xFD\x05\0\0\0",
        b"\xF8\x01\xF9\x01\x6B\x01",
        b"\xF7\x81\x30\x16\xE5\xA2\x89\xBE\xF8\x04\x02\x09\x05\x01x\0",
        b"\xF4\x01\x02\x03",
    ];
    samples.push(others.map(|bytes| part('r', bytes)).into());
    Fuzzer { samples, dictionary: DICTIONARY, cases: 3000, bytes_max: 4000 }.run(|parts| {
        let mut file = [assemble(parts), vec![0xFF]].concat();
        file.extend(crc64(&file).to_le_bytes());
        let whole = items(&file, file.len());
        assert_eq!(items(&file, 1 + file.len() / 40), whole);
        let Ok(items) = whole else { return false };
        let payloads = items.iter().filter_map(|(item, _)| match item {
            Item::Key(key) => Some(&key.payload),
            _ => None,
        });
        // An import checks a file before it writes, so RESTORE must not refuse what the reader has accepted.
        payloads
            .for_each(|payload| assert_eq!(run(&mut Shard::default(), "RESTORE k 0 ?", payload), Reply::OK));
        matches!(items.last(), Some((Item::End, _)))
    });
}
