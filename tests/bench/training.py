"""Runs the load from which the compiler learns which code of a release is hot (ADR 100).

Its keys, sizes and scripts differ from those of the benchmarks, so that their figures say something about other loads. It has
the common commands of every type: alone, from many clients and in pipelines, on one group and on three. Any error ends it.
"""

import argparse
import contextlib
import io
import itertools
import random
import struct
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from clusters import PLAIN_PORT, Cluster, cluster
from servers import TIMEOUT_S, Client, ReplyError, Word, encode

USERS = 30_000
WORDS = [random.Random(number).randbytes(2 + number % 4).hex() for number in range(2000)]
SCRIPTS = {
    "unlock": "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('UNLINK', KEYS[1]) end return 0",
    "tokens": """
        local held = redis.call('HMGET', KEYS[1], 'tokens', 'at')
        local tokens = math.min(9, (tonumber(held[1]) or 9) + (ARGV[1] - (tonumber(held[2]) or 0)) % 3)
        redis.call('HSET', KEYS[1], 'tokens', math.max(0, tokens - 1), 'at', ARGV[1])
        redis.call('EXPIRE', KEYS[1], 900)
        return {tokens, tostring(tokens > 0)}""",
    "due": """
        redis.call('ZADD', KEYS[1], ARGV[1], cjson.encode({task = ARGV[2]}))
        local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', '+inf', 'LIMIT', 30, 2)
        for _, task in ipairs(due) do
            redis.call('ZREM', KEYS[1], task)
            redis.call('RPUSH', KEYS[2], cjson.decode(task).task)
        end
        return redis.call('LPOP', KEYS[2])""",
    "ack": """
        local done = 0
        for _, pending in ipairs(redis.call('XPENDING', KEYS[1], 'billing', '-', '+', 4)) do
            done = done + redis.call('XACK', KEYS[1], 'billing', pending[1])
        end
        return done""",
    "pay": "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])",
}
SETUP = [
    *(f"XGROUP CREATE orders/{shop} billing $ MKSTREAM" for shop in range(7)),
    "FT.CREATE items PREFIX 1 item/ SCHEMA colour TAG price NUMERIC about TEXT",
    "FT.CREATE looks PREFIX 1 look/ SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 48 DISTANCE_METRIC COSINE",
]
# Each kind of work has its weight, and its commands with a semicolon between them. `argument` fills in the $ words.
# A tab stands for a space within an argument.
WORK = [
    (12, "SET profile/$u $short"),
    (3, "SET cart/$u $medium EX 1200"),
    (0.3, "SET image/$s $long ; GET image/$s"),
    (14, "GET profile/$u"),
    (2, "GET cart/$u ; TTL cart/$u ; EXISTS profile/$u ; DEL cart/$u"),
    (2, "MGET {team/$s}a {team/$s}b {team/$s}c ; MSET {team/$s}a $short {team/$s}c $word"),
    (4, "INCRBY visits/$u 3 ; EXPIRE visits/$u 4 NX"),
    (5, "HSET account/$m $word $short seen $n ; HINCRBY account/$m logins 1"),
    (3, "HGET account/$m seen ; HDEL account/$m $word ; HGETALL account/$m"),
    (2, "HSET catalogue/$s $u $short"),
    (5, "ZADD ranking/$s $n player/$u ; ZINCRBY ranking/$s 2 player/$u"),
    (2, "ZRANGE ranking/$s 0 7 REV WITHSCORES ; ZRANK ranking/$s player/$u ; ZREM ranking/$s player/$u"),
    (2, "ZADD recent/$m $n $word ; ZPOPMIN recent/$m ; ZADD recent/$m $n $n ; ZREMRANGEBYSCORE recent/$m 0 $n"),
    (4, "RPUSH mail/$s $medium $short ; LMOVE mail/$s sending/$s LEFT RIGHT ; LPOP sending/$s ; LLEN mail/$s"),
    (2, "LPUSH feed/$m $short ; LTRIM feed/$m 0 11 ; LRANGE feed/$m 0 4"),
    (2, "SADD tags/$m $word ; SISMEMBER tags/$m $word ; SMEMBERS tags/$m ; SREM tags/$m $word"),
    (3, "XADD orders/$s MAXLEN ~ 700 * who $u what $short ; XREADGROUP GROUP billing b NOACK STREAMS orders/$s >"),
    (3, "XADD orders/$s * w $word ; XREADGROUP GROUP billing c COUNT 3 STREAMS orders/$s > ; EVALSHA $ack 1 orders/$s"),
    (3, "SET lock/$u $u NX PX 5000 ; EVAL $unlock 1 lock/$u $u"),
    (5, "EVALSHA $tokens 1 bucket/$m $n"),
    (3, "EVALSHA $due 2 {tasks/$s}later {tasks/$s}now $n $word"),
    (1, "EVALSHA $pay 2 balance/$u balance/of/$m 5"),
    (2, "MULTI ; INCR {order/$m}count ; HSET {order/$m} state $word ; EXEC"),
    (1, "PUBLISH news/$s $short ; PING ; SCAN 0 COUNT 4"),
    (1, "SETBIT active/$s $u 1 ; PFADD unique/$s $u ; GEOADD shops/$s 13.$u 52.$m $m"),
    (1, 'JSON.SET doc/$m $ {"n":$n,"tags":["$word"]} ; JSON.NUMINCRBY doc/$m $.n 1 ; JSON.GET doc/$m $.tags'),
    (0.5, "HSET item/$m colour c$s price $u about $text ; FT.SEARCH items @colour:{c$s}\t$word TIMEOUT 50000"),
    (0.3, "HSET look/$u v $vector ; FT.SEARCH looks *=>[KNN\t4\t@v\t$q] PARAMS 2 q $vector DIALECT 2 TIMEOUT 50000"),
    (0.3, "VADD faces FP32 $vector $u ; VSIM faces FP32 $vector COUNT 4"),
]
VALUES: dict[str, Callable[[], Word]] = {
    "$short": lambda: random.randbytes(random.randint(4, 90)).hex(),
    "$medium": lambda: random.randbytes(random.randint(90, 1500)).hex(),
    "$long": lambda: random.randbytes(random.randint(9000, 150_000)),
    "$text": lambda: " ".join(random.choices(WORDS, k=12)),
    "$vector": lambda: struct.pack("<48f", *(random.gauss() for _ in range(48))),
}
# Each shape is a number of clients and the operations in one pipeline.
SHAPES = [(1, 1), (3, 1), (36, 1), (24, 10), (4, 70)]


def operation(template: str, digests: dict[str, str]) -> list[bytes]:
    """Returns the commands of one operation. $u, $m and $s are numbers of a large, a medium and a small range."""
    user = random.randrange(USERS)
    parts = {"$word": random.choice(WORDS), "$u": user, "$m": user % 2500, "$s": user % 7, "$n": random.getrandbits(30)}

    def argument(word: str, is_digest: bool) -> Word:
        if word in VALUES:
            return VALUES[word]()
        if word[1:] in SCRIPTS:
            return (digests if is_digest else SCRIPTS)[word[1:]]
        for name, value in parts.items():
            word = word.replace(name, str(value))
        return word.replace("\t", " ")

    commands = (command.split(" ") for command in template.split(" ; "))
    return [encode(*(argument(word, words[0] == "EVALSHA") for word in words)) for words in commands]


def skip_reply(replies: io.BufferedIOBase) -> None:
    line = replies.readline()
    if line[:1] in (b"-", b""):
        raise ReplyError(line.decode().strip() or "the server has closed the connection")
    if line[:1] == b"*":
        for _ in range(int(line[1:])):
            skip_reply(replies)
    elif line[:1] == b"$" and line != b"$-1\r\n":
        replies.read(int(line[1:]) + 2)


def run_shape(clients: Sequence[Client], depth: int, kinds: list[list[list[bytes]]], seconds: float) -> None:
    """Sends rounds of one pipeline for each client. Most rounds have one kind of work, as applications tend to."""
    weights, deadline = list(itertools.accumulate(weight for weight, _ in WORK)), time.monotonic() + seconds
    while time.monotonic() < deadline:
        chosen, counts = random.choices(kinds, cum_weights=weights, k=random.choice((1, 1, 4))), []
        for client in clients:
            commands = [command for _ in range(depth) for command in random.choice(random.choice(chosen))]
            client.socket.sendall(b"".join(commands))
            counts.append(len(commands))
        for client, count in zip(clients, counts, strict=True):
            for _ in range(count):
                skip_reply(client.replies)


def train(three: Cluster, seconds: float) -> None:
    first = three.bench.connect(three.leader())
    digests = {name: first.run("SCRIPT", "LOAD", script) for name, script in SCRIPTS.items()}
    for command in SETUP:
        first.run(*command.split())
    kinds = [[operation(template, digests) for _ in range(int(weight * seconds * 50) + 1)] for weight, template in WORK]
    # Two thirds of the time are spent at the leader.
    for hosts in ([three.leader()], [three.leader()], three.servers):
        for count, depth in SHAPES:
            with contextlib.ExitStack() as stack:
                addresses = [(random.choice(hosts).address[0], PLAIN_PORT) for _ in range(count)]
                clients = [stack.enter_context(contextlib.closing(Client(address))) for address in addresses]
                run_shape(clients, depth, kinds, seconds / 3 / len(SHAPES))
    # A server writes its counts when it ends in good order.
    for server in three.servers:
        server.process.terminate()
    for server in three.servers:
        if server.process.wait(TIMEOUT_S):
            raise SystemExit(f"a server has not stopped in good order:\n{server.log.read_text()[-4000:]}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="directory of the instrumented program")
    parser.add_argument("--seconds", type=float, default=90, help="of all loads together")
    args = parser.parse_args(namespace=argparse.Namespace(redis=Path("redis-server"), dir=None))
    random.seed(1)
    # The small buffers make the servers flush, and read from their files.
    small = {f"storage_{name}_bytes": 2 << 20 for name in ("delta", "memtable", "block_cache")}
    for share, options in ((0.6, {}), (0.2, small), (0.2, {"meta_groups": 3})):
        with cluster(args, 3, **options) as three:
            train(three, share * args.seconds)
    print("the training has ended")


if __name__ == "__main__":
    main()
