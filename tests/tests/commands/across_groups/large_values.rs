//! Compares transactions on large values of three groups with Redis. Their home gets such values only in parts.

use command_kit::{
    server::{Client, Server},
    text::show,
};
use datatypes::Random;
use test_kit::by_tier;

const MEMBERS: u64 = 3000;
/// The commands that add the member `$` with the number `#`. Each `@` stands for a hash tag.
const FILLING: [&str; 8] = [
    "HSET @h $ #",
    "SADD @s $",
    "ZADD @z # $",
    "RPUSH @l $",
    "XADD @x #-1 f $",
    "APPEND @t $",
    "GEOADD @g 0.# 0.# $",
    "SET @k$ #",
];
const COMMANDS: [&str; 51] = [
    "HSET @h $ #",
    "HDEL @h $ $",
    "HINCRBY @h $ #",
    "HMGET @h $ $",
    "SMOVE @s @s $",
    "SADD @s $ $",
    "SINTERCARD 2 @s @s",
    "SDIFFSTORE @d @s @s",
    "SUNIONSTORE @d @s @d",
    "SINTERSTORE @s @s @s @s",
    "SREM @d $ $",
    "SMOVE @d @s $",
    "SMISMEMBER @d $ $",
    "COPY @h @p REPLACE",
    "HINCRBY @p $ #",
    "HDEL @p $ $",
    "HMGET @p $ $",
    "ZUNIONSTORE @r 3 @z @d @z WEIGHTS 2 # -1",
    "ZDIFFSTORE @i 2 @r @s",
    "ZINTERCARD 2 @d @r LIMIT #",
    "ZINCRBY @z # $",
    "ZREM @z $",
    "ZRANK @z $",
    "ZREVRANGEBYSCORE @z # 0 LIMIT 3 3",
    "ZPOPMAX @z",
    "ZRANGESTORE @r @z # -1",
    "ZINTERSTORE @i 2 @z @s",
    "ZREMRANGEBYRANK @r 10 #",
    "LMOVE @l @l RIGHT LEFT",
    "LINDEX @l #",
    "LINSERT @l BEFORE $ $",
    "LREM @l -1 $",
    "SORT @l ALPHA LIMIT # 2",
    "SORT @s ALPHA LIMIT # 200 STORE @q",
    "SORT @q BY @k* LIMIT 0 5 GET @k*",
    "GEOSEARCHSTORE @n @g FROMLONLAT 0.# 0.# BYRADIUS 20 km",
    "GEORADIUS @g 0.# 0.# 20 km STORE @n",
    "XDEL @x #-1",
    "XRANGE @x # + COUNT 2",
    "XREVRANGE @x # - COUNT 2",
    "SETRANGE @t #0 $",
    "GETRANGE @t -# -2900",
    "BITOP XOR @b @t @t",
    "COPY @h @c REPLACE",
    "COPY @z @c REPLACE",
    "RENAME @c @o",
    "RENAME @r @o",
    "MOVE @n 1",
    "COPY @q @n DB 1 REPLACE",
    "EXPIRE @o 1000",
    "DEL @o @i",
];
const WHOLE: [&str; 16] = [
    "HLEN @p",
    "HLEN @h",
    "SORT @s ALPHA",
    "SORT @d ALPHA",
    "ZRANGE @z 0 -1 WITHSCORES",
    "ZRANGE @r 0 -1",
    "ZRANGE @i 0 -1 WITHSCORES",
    "LRANGE @l 0 -1",
    "XRANGE @x - +",
    "GET @t",
    "BITCOUNT @b",
    "LRANGE @q 0 -1",
    "ZRANGE @n 0 -1 WITHSCORES",
    "SELECT 1",
    "SORT @n ALPHA",
    "SELECT 0",
];
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

/// Returns a command with the tags and numbers that `choose` gives, which gets the number of choices.
fn fill_in(template: &str, mut choose: impl FnMut(u64) -> u64) -> String {
    let replace = |sign| match sign {
        '@' => TAGS[choose(3) as usize].to_owned(),
        '#' => choose(MEMBERS).to_string(),
        '$' => format!("{:030}", choose(MEMBERS)),
        _ => sign.to_string(),
    };
    template.chars().map(replace).collect()
}

fn transact(client: &mut Client, commands: &[String]) -> String {
    let mut run = |command: &str| show(&client.run(&Vec::from_iter(command.split(' ').map(str::as_bytes))));
    run("MULTI");
    commands.iter().for_each(|command| assert_eq!(run(command), "+QUEUED", "{command}"));
    run("EXEC")
}

fn compare(ours: &mut Client, real: &mut Client) {
    let mut both = |commands: Vec<String>| {
        let (ours, real) = (transact(ours, &commands), transact(real, &commands));
        assert!(ours == real, "{:?}\n{ours:.2000}\n{real:.2000}", &commands[..commands.len().min(20)]);
    };
    let of_tag = |templates: &[&str], tag: u64, number: u64| {
        Vec::from_iter(templates.iter().map(|it| fill_in(it, |count| if count == 3 { tag } else { number })))
    };
    for tag in 0..3 {
        both(
            (0..MEMBERS)
                .filter(|number| number % 7 != tag)
                .flat_map(|it| of_tag(&FILLING, tag, it))
                .collect(),
        );
    }
    let mut random = Random::new(1);
    for _ in 0..by_tier(60, 5000) {
        let templates =
            (0..=random.below(12)).map(|_| COMMANDS[random.below(COMMANDS.len() as u64) as usize]);
        both(Vec::from_iter(templates).iter().map(|it| fill_in(it, |count| random.below(count))).collect());
    }
    both((0..3).flat_map(|tag| of_tag(&WHOLE, tag, 0)).collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_on_large_values_of_three_groups_answer_as_redis_does() {
    let Some(mut real) = Server::start_recent() else { return };
    let cluster = super::start().await;
    let mut ours = Client::dial(&cluster.plain());
    tokio::task::block_in_place(|| compare(&mut ours, &mut real));
}
