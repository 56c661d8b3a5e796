//! Makes random writes that reach every writing command, with short expiry times, for tests of replication.
//!
//! Each round has keys of its own, so that a later round does not overwrite what an earlier one has got wrong.

use std::collections::BTreeSet;

use commands::{Kind, Spec, doc::Group};
use datatypes::Random;

use crate::{
    families::{Words, known, number},
    server::Client,
};

pub type Command = Vec<Vec<u8>>;

const ROUND: usize = 120;
/// The commands that give a round's keys their types. A capital letter stands for a key.
const FIRST: &str = "JSON.SET J $ {\"a\":[1,2],\"n\":1,\"s\":\"x\",\"t\":true};SET A 10;RPUSH B 3 1 2 5;SADD C a b c 1;ZADD D 1 a 2 b 3 c;HSET E a 1 b 2 c x;XADD F 1-1 a 1;XADD F 2-0 b 2;\
    XGROUP CREATE F a 0;GEOADD G 13.3 38.1 a 15.0 37.5 b";
/// The commands whose random forms seldom succeed.
const RARE: &str = "XADD F * a 1;XADD F MAXLEN ~ 2 * b 2;XADD F MINID 2 * c 3;XREADGROUP GROUP a b COUNT 1 STREAMS F >;\
    XREADGROUP GROUP a c NOACK STREAMS F >;XREADGROUP GROUP a b STREAMS F 0;XACK F a 1-1;XCLAIM F a c 0 1-1 2-0;XAUTOCLAIM F a d 0 0;\
    XGROUP CREATE F b $ MKSTREAM;XGROUP SETID F a 0;XGROUP CREATECONSUMER F a e;XGROUP DELCONSUMER F a b;XGROUP DESTROY F b;\
    XDEL F 1-1;XTRIM F MAXLEN 1;XSETID F 9999999999999-1;XACKDEL F a IDS 1 2-0;XDELEX F ACKED IDS 1 1-1;XNACK F a FAIL IDS 1 1-1;\
    XCFGSET F IDMP-MAXSIZE 10;XADD F IDMP p 1 * a 1;XIDMPRECORD F p 2 2-0;\
    GEOSEARCHSTORE H G FROMLONLAT 15 37 BYRADIUS 200 km;GEORADIUS G 15 37 200 km STORE H;GEORADIUSBYMEMBER G a 300 km STOREDIST H;\
    GEOADD G 14 38 c;SORT B STORE H;SORT C ALPHA STORE H;BITFIELD H INCRBY u8 3 100;BITOP XOR H A H;PFADD I a b;PFMERGE I I;PFCOUNT I;PFDEBUG TODENSE I;\
    LSET B 0 x;LINSERT B BEFORE 1 y;LMOVE B B LEFT RIGHT;SPOP C;SPOP C 2;SMOVE C H a;ZREMRANGEBYLEX H - +;HINCRBYFLOAT E a 0.1;\
    INCRBYFLOAT A 0.1;HPEXPIRE E 5 FIELDS 1 a;HEXPIRE E 1000 FIELDS 1 b;PEXPIRE B 4;PEXPIRE A 2;RENAMENX A H;COPY E H REPLACE;\
    JSON.ARRAPPEND J $.a 3;JSON.ARRINSERT J $.a 0 4;JSON.ARRPOP J $.a;JSON.ARRTRIM J $.a 0 0;JSON.CLEAR J $.n;JSON.DEL J $.a[0];\
    JSON.FORGET J $.m;JSON.MERGE J $ {\"m\":1};JSON.MSET J $.u 1 J $.v 2;JSON.NUMINCRBY J $.n 0.1;JSON.NUMMULTBY J $.n 3;\
    JSON.STRAPPEND J $.s \"y\";JSON.TOGGLE J $.t;BF.RESERVE K 0.01 2;BF.ADD K a;BF.MADD K b c;BF.INSERT K ITEMS d";
const SCRIPT: &str = "redis.call('incr', KEYS[1]) redis.pcall('spop', KEYS[2]) redis.pcall('lpush', KEYS[3], math.random(9)) return redis.call('nothing')";

/// A source of rounds of writes.
pub struct Writes {
    specs: Vec<(&'static Spec, String)>,
    random: Random,
    /// True if the keys of a round share a slot, and only database 0 is used.
    is_for_cluster: bool,
    /// True if rounds have only commands that the server knows.
    is_only_known: bool,
    round: u64,
}

pub fn spec_of(command: &Command) -> Option<&'static Spec> {
    commands::named(&Vec::from_iter(command.iter().map(Vec::as_slice)))
}

/// Returns true for a SORT whose result can depend on the internal order of a set, as it does on Redis's own replicas.
fn may_store_ties(command: &Command) -> bool {
    ["SORT", "BY", "ALPHA", "STORE"]
        .iter()
        .all(|word| command.iter().any(|it| it.eq_ignore_ascii_case(word.as_bytes())))
}

fn has_tagged_keys(command: &Command) -> bool {
    let args = Vec::from_iter(command[1..].iter().map(Vec::as_slice));
    spec_of(command).is_none_or(|spec| spec.key_positions(&args).all(|at| args[at].starts_with(b"{")))
}

fn is_write(spec: &Spec) -> bool {
    matches!(spec.kind, Kind::Write(_))
        && !spec.internal
        && !spec.is_database_wide()
        // Redis does not send its replicas every VADD.
        && spec.doc.group != Group::VectorSet
        // No random words make a valid payload.
        && !["restore", "bf.loadchunk"].iter().any(|name| spec.full_name.starts_with(name))
}

impl Writes {
    /// Prepares the commands that this server knows.
    pub fn new(server: &mut Client, is_for_cluster: bool) -> Self {
        Self {
            specs: known(server, is_write),
            random: Random::new(number("MIRAFT_FUZZ_SEED", 1)),
            is_for_cluster,
            is_only_known: false,
            round: 0,
        }
    }

    /// Leaves out the commands and options that the server may lack, for rounds that go to another one first.
    pub fn only_known(self) -> Self {
        Self { is_only_known: true, ..self }
    }

    fn is_known(&self, command: &Command) -> bool {
        let spec = spec_of(command).filter(|spec| matches!(spec.kind, Kind::Write(_)));
        spec.is_none_or(|spec| self.specs.iter().any(|(known, _)| known.id == spec.id))
            && !command.contains(&b"IDMP".to_vec())
    }

    /// Returns the number of commands that a test sends: `usual`, unless `MIRAFT_FUZZ_COMMANDS` is set.
    pub fn count(usual: u64) -> u64 {
        number("MIRAFT_FUZZ_COMMANDS", usual)
    }

    pub fn names(&self) -> BTreeSet<&'static str> {
        self.specs.iter().map(|(spec, _)| spec.full_name).collect()
    }

    /// Returns the commands of the next round, and one of its keys.
    pub fn round(&mut self) -> (Vec<Command>, String) {
        self.round += 1;
        let name = |letter| {
            if self.is_for_cluster {
                format!("{{{}}}{letter}", self.round)
            } else {
                format!("{}{letter}", self.round)
            }
        };
        let keys = Vec::from_iter(('A'..='K').map(name));
        let word = |word: &str| match word.as_bytes() {
            &[letter @ b'A'..=b'K'] => keys[usize::from(letter - b'A')].clone().into_bytes(),
            word => word.to_vec(),
        };
        let command = |line: &str| Command::from_iter(line.split(' ').map(word));
        let db = if self.is_for_cluster { 0 } else { self.random.below(3) };
        let mut commands = vec![command(&format!("SELECT {db}"))];
        commands.extend(FIRST.split(';').map(command));
        let (rare, names) =
            (Vec::from_iter(RARE.split(';')), Vec::from_iter(keys.iter().map(String::as_str)));
        let mut queued = 0;
        while commands.len() < ROUND || queued > 0 {
            let (spec, docs) = &self.specs[self.random.below(self.specs.len() as u64) as usize];
            // Random commands prefer the first keys of the list.
            let mut names = names.clone();
            names.rotate_left(self.random.below(keys.len() as u64) as usize);
            commands.push(match self.random.below(40) {
                0 if queued == 0 => {
                    queued = 4;
                    command("MULTI")
                }
                1 => [b"EVAL".to_vec(), SCRIPT.into()].into_iter().chain(command("3 A C B")).collect(),
                2..12 => command(rare[self.random.below(rare.len() as u64) as usize]),
                _ => Words::of(spec, docs, &names, true, self.random.next_u64()),
            });
            if queued == 1 {
                commands.push(command("EXEC"));
            }
            queued -= usize::from(queued > 0);
        }
        commands.retain(|command| !self.is_only_known || self.is_known(command));
        commands.retain(|command| !may_store_ties(command));
        // MSETEX of Valkey 9.1 accepts a key of another master, which no client can then reach.
        commands.retain(|command| !self.is_for_cluster || has_tagged_keys(command));
        (commands, keys[0].clone())
    }
}
