//! Tests the false positives of Bloom filters, and their transfer.

use command_kit::shard::Shard;
use resp::Reply;

/// Sends the items with these numbers, and returns for how many the reply is 1.
fn ones(shard: &mut Shard, command: &str, key: &str, numbers: std::ops::Range<u32>) -> usize {
    let items: Vec<String> = numbers.map(|number| format!("item:{number}")).collect();
    let argv: Vec<&[u8]> =
        [command, key].into_iter().chain(items.iter().map(String::as_str)).map(str::as_bytes).collect();
    let Reply::Array(replies) = shard.run(&argv) else { panic!("{command} failed") };
    replies.iter().filter(|reply| matches!(reply, Reply::Int(1) | Reply::Bool(true))).count()
}

#[test]
#[ignore = "full: computes for several seconds"]
fn false_positives_stay_within_the_error_rate_and_there_are_no_false_negatives() {
    const ADDED: u32 = 20_000;
    const PROBED: u32 = 200_000;
    for (rate, capacity) in [(0.01, ADDED), (0.001, ADDED), (0.01, 500), (0.001, 100)] {
        let mut shard = Shard::default();
        shard.run(&[b"BF.RESERVE", b"b", rate.to_string().as_bytes(), capacity.to_string().as_bytes()]);
        ones(&mut shard, "BF.MADD", "b", 0..ADDED);
        shard.check_invariants();
        assert_eq!(ones(&mut shard, "BF.MEXISTS", "b", 0..ADDED), ADDED as usize);
        let measured = ones(&mut shard, "BF.MEXISTS", "b", ADDED..ADDED + PROBED) as f64 / f64::from(PROBED);
        // The first layers of a filter that starts small have so few bits that their rates scatter.
        let most = if capacity == ADDED { rate } else { 2.0 * rate };
        assert!((rate / 4.0..most).contains(&measured), "{measured} for {rate}, capacity {capacity}");
    }
}

#[test]
fn a_filter_travels_by_dump_and_in_chunks() {
    let mut shard = Shard::default();
    ones(&mut shard, "BF.MADD", "b", 0..5000);
    let Reply::Bulk(payload) = shard.run(&[b"DUMP", b"b"]) else { panic!("no payload") };
    assert_eq!(shard.run(&[b"RESTORE", b"restored", b"0", &payload]), Reply::OK);
    let mut iterator = "0".to_owned();
    while let Reply::Array(parts) = shard.run(&[b"BF.SCANDUMP", b"b", iterator.as_bytes()])
        && let [Reply::Int(next @ 1..), Reply::Bulk(chunk)] = &parts[..]
    {
        iterator = next.to_string();
        assert_eq!(shard.run(&[b"BF.LOADCHUNK", b"loaded", iterator.as_bytes(), chunk]), Reply::OK);
    }
    shard.check_invariants();
    for key in ["restored", "loaded"] {
        assert_eq!(shard.run(&[b"DUMP", key.as_bytes()]), Reply::Bulk(payload.clone()), "{key}");
        assert_eq!(ones(&mut shard, "BF.MEXISTS", key, 0..5000), 5000, "{key}");
    }
}

#[test]
fn a_filter_has_the_bytes_that_redisbloom_writes() {
    /// The DUMP of RedisBloom 8.8 after the commands below, in hex. The filter has two layers.
    const DUMP: &str = "07813016e5a289bef804020a0202020502020204047b14ae47e17a743f020804e9862fb2350e\
                        2640024040020005084a38a1d07f09071402040208047b14ae47e17a643f0209044af7d49ede\
                        f02840024080020005100580144f40d235798406614040a82f510206000e00c1c74a0ef843612d";
    /// The length of a dump's version and checksum.
    const FOOTER: usize = 10;
    let byte = |at| u8::from_str_radix(&DUMP[at..at + 2], 16).unwrap();
    let theirs: Vec<u8> = (0..DUMP.len()).step_by(2).map(byte).collect();
    let mut shard = Shard::default();
    shard.run(&[b"BF.RESERVE", b"b", b"0.01", b"4"]);
    ones(&mut shard, "BF.MADD", "b", 0..10);
    let Reply::Bulk(ours) = shard.run(&[b"DUMP", b"b"]) else { panic!("no payload") };
    assert_eq!(ours[..ours.len() - FOOTER], theirs[..theirs.len() - FOOTER]);
    assert_eq!(shard.run(&[b"RESTORE", b"restored", b"0", &theirs]), Reply::OK);
    assert_eq!(ones(&mut shard, "BF.MEXISTS", "restored", 0..10), 10);
}
