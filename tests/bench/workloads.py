"""The operations that durable.py measures."""

import hashlib
import random
from collections.abc import Callable
from dataclasses import dataclass

from servers import Word, encode

KEYS = 100_000
SCRIPTS = {
    "set": "redis.call('GET', KEYS[1]) return redis.call('SET', KEYS[1], ARGV[1])",
    "consume": """
        local entry = redis.call('XREADGROUP', 'GROUP', 'workers', 'w', 'COUNT', 1, 'STREAMS', KEYS[1], '>')[1][2][1]
        return redis.call('XACK', KEYS[1], 'workers', entry[1])""",
    "job": """
        local new = KEYS[1] .. redis.call('INCR', KEYS[1])
        redis.call('HSET', new, 'name', 'mail', 'data', ARGV[1], 'opts', '{}', 'delay', 0, 'priority', 0)
        if redis.call('LPUSH', KEYS[2], new) <= tonumber(ARGV[2]) then return {} end
        local oldest = redis.call('RPOP', KEYS[2])
        local fields = redis.call('HGETALL', oldest)
        redis.call('DEL', oldest)
        return fields""",
    "limit": """
        local seconds, micros = unpack(redis.call('TIME'))
        local now = seconds * 1e6 + micros
        redis.call('ZADD', KEYS[1], now, ARGV[1])
        redis.call('ZREMRANGEBYRANK', KEYS[1], 0, -21)
        redis.call('PEXPIRE', KEYS[1], 600000)
        return now - redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2]""",
}
DIGESTS = {name: hashlib.sha1(script.encode()).hexdigest() for name, script in SCRIPTS.items()}
OK, NUMBER, TEXT = b"\\+OK\r\n", b":-?\\d+\r\n", b"\\$\\d+\r\n[^\r]*\r\n"


@dataclass(frozen=True)
class Workload:
    # Returns the commands of one operation on the item with this number.
    operation: Callable[[int], bytes]
    # A regular expression for the operation's replies once every item exists. It spells out each line.
    replies: bytes
    setup: bytes = b""


def text(length: int) -> str:
    return random.randbytes(length // 2).hex()


def name(item: int) -> str:
    return f"key:{item:012}"


def call(script: str, *words: Word) -> bytes:
    return encode("EVALSHA", DIGESTS[script], *words)


def job(backlog: int) -> bytes:
    return call("job", 2, "{jobs}:id", "{jobs}:waiting", text(400), backlog)


WORKLOADS = {
    "SET": Workload(lambda item: encode("SET", name(item), text(100)), OK),
    "HSET": Workload(lambda item: encode("HSET", f"hash:{item % 1000}", name(item), text(100)), b":0\r\n"),
    # With CH, the reply proves that the score has changed. Otherwise neither side would write anything.
    "ZADD": Workload(
        lambda item: encode("ZADD", f"zset:{item % 100}", "CH", random.getrandbits(48), name(item)), b":1\r\n"
    ),
    "BOARD": Workload(lambda item: encode("ZADD", "board", "CH", random.getrandbits(48), name(item)), b":1\r\n"),
    "EVALSHA": Workload(lambda item: call("set", 1, name(item), text(100)), OK),
    "QUEUE": Workload(
        lambda _: encode("LPUSH", "queue", text(400)) + encode("RPOP", "queue"),
        NUMBER + TEXT,
        encode("LPUSH", "queue", *[text(400)] * 1000),
    ),
    "STREAM": Workload(
        lambda _: encode("XADD", "events", "MAXLEN", "~", 10_000, "*", "f", text(100)) + call("consume", 1, "events"),
        TEXT + b":1\r\n",
        encode("XGROUP", "CREATE", "events", "workers", "$", "MKSTREAM"),
    ),
    "JOB": Workload(lambda _: job(backlog=1000), b"\\*10\r\n" + 10 * TEXT),
    "LIMITER": Workload(lambda item: call("limit", 1, f"limit:{item % 1000}", text(16)), NUMBER),
}
