//! Sends the same random commands to a server whose slots move and to a twin with one group, and compares the replies.

use miraft_tests::{
    hosts::Hosts,
    resp::{Connection, Value, encode},
    rng::Rng,
};

use super::{cluster, group_ids, last_move, plain, start};

const TAGS: usize = 24;
/// The commands, in which `@` is a random hash tag, `#` a random number, `*` 200 random pairs, and `LONG` a value of 40 kB.
#[rustfmt::skip]
const COMMANDS: &[&str] = &[
    "SET @s# #", "SET @s# # PXAT 99999999999#", "PERSIST @s#", "DEL @s#", "GET @s#", "PEXPIRETIME @s#",
    "MGET s# s# s#", "MSET s# # s# #", "DEL s# s#",
    "SET @big LONG", "SETRANGE @big #00 patch", "APPEND @big #", "GETRANGE @big #00 #99", "RENAME @big @other", "STRLEN @other",
    "HSET @h *", "HDEL @h # # #", "HPEXPIREAT @h 99999999999# FIELDS 1 #", "HLEN @h", "HGET @h #", "UNLINK @h", "MOVE @h 1",
    "ZADD @z *", "ZINCRBY @z # #", "ZREMRANGEBYSCORE @z # #", "ZRANK @z #", "ZRANGE @z 100 103", "COPY @z @copy REPLACE",
    "SADD @set *", "SREM @set # #", "SCARD @set", "RENAME @set @renamed", "SISMEMBER @renamed #",
    "SUNIONSTORE @set @set @renamed", "COPY @h @packed REPLACE", "HINCRBY @packed # 1", "HDEL @packed # #",
    "RPUSH @l *", "LPOP @l 50", "LTRIM @l 10 -200", "LINDEX @l #", "LMOVE @l @other-list LEFT RIGHT",
    "XADD @x MAXLEN 20 1-* f #", "XRANGE @x - + COUNT 2", "JSON.SET @j $ [#,#]", "JSON.ARRAPPEND @j $ #", "PFADD @p # #",
    "ZUNIONSTORE @union 2 @z @copy", "ZCARD @union", "SMOVE @set @renamed #", "SINTERCARD 2 @set @renamed", "EXISTS @h @z @l",
    "MULTI;INCR @n;HINCRBY @h # 1;RPOP @l;HLEN @h;EXEC", "SORT @set LIMIT 0 5 STORE @other-list",
    "EVAL return{redis.call('incr',ARGV[1]),redis.call('zrange',ARGV[2],#,300)[1],redis.call('hget',ARGV[3],#)} 0 @n @z @h",
    "SELECT 0", "SELECT 0", "SELECT 1", "DBSIZE",
];
/// The commands that are drawn a tenth as often.
const RARE: &[&str] = &[
    "SWAPDB 0 1",
    "SWAPDB 1 2",
    "SELECT 1;FLUSHDB;SELECT 0",
    "MULTI;DEL @h;DBSIZE;SWAPDB 0 2;HSET @h *;DBSIZE;EXEC",
];

fn draw(rng: &mut Rng) -> Vec<Vec<String>> {
    let line = if rng.one_in(10 * COMMANDS.len() as u64 / RARE.len() as u64) {
        RARE[rng.below(RARE.len())]
    } else {
        COMMANDS[rng.below(COMMANDS.len())]
    };
    let mut expand = |word: &str| match word {
        "*" => (0..400).map(|_| rng.below(1000).to_string()).collect(),
        "1-*" => vec![word.to_owned()],
        "LONG" => vec![format!("{:08}", rng.below(1000)).repeat(5000)],
        _ => {
            let tag = format!("{{{}}}", rng.below(TAGS));
            let parts = word.replace('@', &tag).split('#').map(str::to_owned).collect::<Vec<_>>();
            vec![
                parts.into_iter().reduce(|text, part| format!("{text}{}{part}", 1 + rng.below(300))).unwrap(),
            ]
        }
    };
    line.split(';').map(|command| command.split(' ').flat_map(&mut expand).collect()).collect()
}

struct Twins {
    moving: Connection,
    fixed: Connection,
}

impl Twins {
    async fn compare(&mut self, commands: &[Vec<String>]) -> Vec<Value> {
        let encoded: Vec<_> = commands.iter().map(encode).collect();
        let (found, expected) = tokio::join!(self.moving.pipeline(&encoded), self.fixed.pipeline(&encoded));
        let (found, expected) = (found.unwrap(), expected.unwrap());
        for (command, (found, expected)) in commands.iter().zip(found.iter().zip(&expected)) {
            assert!(
                found == expected,
                "{:.80}: {:.200}, not {:.200}",
                command.join(" "),
                found.to_string(),
                expected.to_string()
            );
        }
        found
    }

    async fn run(&mut self, line: &str) -> Value {
        self.compare(&[line.split(' ').map(str::to_owned).collect()]).await.remove(0)
    }

    async fn run_random(&mut self, rng: &mut Rng, count: usize) {
        self.compare(&(0..count).flat_map(|_| draw(rng)).collect::<Vec<_>>()).await;
    }

    async fn compare_all_keys(&mut self) {
        for db in 0..3 {
            self.run(&format!("SELECT {db}")).await;
            let mut names: Vec<_> =
                self.moving.run("KEYS *").await.unwrap().items().iter().map(Value::text).collect();
            assert_eq!(self.run("DBSIZE").await, Value::Int(names.len() as i64));
            names.sort_unstable();
            for name in names {
                self.run(&format!("PEXPIRETIME {name}")).await;
                let read = match self.run(&format!("TYPE {name}")).await.text().as_str() {
                    "string" => "GET $",
                    "list" => "LRANGE $ 0 -1",
                    "set" => "SORT_RO $",
                    "zset" => "ZRANGE $ 0 -1 WITHSCORES",
                    "stream" => "XRANGE $ - +",
                    "hash" => {
                        "EVAL_RO local\tall=redis.call('hgetall',KEYS[1])table.sort(all)return(all) 1 $"
                    }
                    _ => "JSON.GET $",
                };
                self.run(&read.replace('$', &name)).await;
            }
        }
    }
}

#[tokio::test]
async fn commands_of_all_families_answer_as_if_nothing_moved() {
    let (mut hosts, mut twin) = (Hosts::new(1), Hosts::new(1));
    start(&mut hosts, 1, 500_000);
    twin.start(1);
    let mut twins = Twins { moving: plain(&hosts, 1).await, fixed: plain(&twin, 1).await };
    let seed = daemon::env::Env::real().entropy.next_u64();
    eprintln!("seed {seed}");
    let mut rng = Rng::new(seed, "twins");
    twins.run_random(&mut rng, 3000).await;
    // These values keep their parts in the slots of their first names.
    for number in 0..TAGS {
        twins.run(&format!("SETRANGE first:{number} 100000 x")).await;
        twins.run(&format!("RENAME first:{number} {{{number}}}big")).await;
    }
    for round in 0..5 {
        let wish = match group_ids(&hosts, 1).await[..] {
            [one] => format!("split {one}"),
            [one, _] if round == 1 => format!("move 6000-12000,16000 {one}"),
            [_, other] if round == 2 => format!("move 0-9000 {other}"),
            [one, other, ..] => format!("merge {one} {other}"),
            [] => unreachable!(),
        };
        cluster(&hosts, 1, &format!("{wish} --yes --force --no-wait")).await;
        if round == 4 {
            twins.run_random(&mut rng, 500).await;
            twins.run("FLUSHALL").await;
        }
        loop {
            for _ in 0..10 {
                twins.run_random(&mut rng, 20).await;
            }
            let last = last_move(&hosts, 1).await;
            assert_ne!(last["phase"], "cancelled", "{last}");
            if last["phase"] == "done" {
                break;
            }
        }
        twins.compare_all_keys().await;
    }
}
