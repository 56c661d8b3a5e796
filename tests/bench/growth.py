#!/usr/bin/env python3
"""Measures how the cost of commands grows with the size and the history of a value, beside Redis.

    tests/bench/growth.py --bin DIR --redis FILE [--size 10000] [--types hash,zset]

Each type is measured at a usual size, at ten times that size, and at the usual size after ten times as many elements
have been added and removed again. A cell is the CPU time of one server in µs per command, from pipelines of 20. The
last two columns divide Miraft's growth by that of Redis; a type that this Redis lacks counts as not growing there.
"""

import argparse
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice

from servers import (
    LOOPBACK,
    Client,
    ReplyError,
    Server,
    argument_parser,
    encode,
    free_port,
    open_bench,
    print_header,
    print_row,
    redis_name,
)

PIPELINE = 20
ROUNDS = 5
ROUND_S = 0.06
FILLER = "x" * 100


@dataclass(frozen=True)
class Kind:
    """The commands of one type. `#` stands for the number of an element, and `?` for that of a random live one."""

    add: str
    remove: str
    measured: tuple[str, ...]
    create: str = "DEL k"


KINDS = {
    "keys": Kind(
        f"SET k# {FILLER}",
        "DEL k#",
        ("GET k?", f"SET k? {FILLER}", "SCAN 0 COUNT 100", "RANDOMKEY", "KEYS none*"),
    ),
    "string": Kind(
        f"APPEND k {FILLER}",
        "STRLEN k",
        ("EXISTS k", "EXPIRE k 9999", "GETBIT k ?", "SETRANGE k ? x", "GETRANGE k 5000 5100", "BITCOUNT k", "GET k"),
    ),
    "hash": Kind(
        f"HSET k f# {FILLER}",
        "HDEL k f#",
        ("HGET k f?", f"HSET k f? {FILLER}", "HRANDFIELD k", "HSCAN k 0", "HGETALL k", "RENAME k j, RENAME j k"),
    ),
    "set": Kind("SADD k m#", "SREM k m#", ("SISMEMBER k m?", "SRANDMEMBER k", "SSCAN k 0", "SMEMBERS k")),
    "zset": Kind(
        "ZADD k # m#",
        "ZREM k m#",
        ("ZSCORE k m?", "ZINCRBY k 7 m?", "ZRANK k m?", "ZCOUNT k ? inf", "ZRANGE k 0 9", "MOVE k 1, SELECT 1, MOVE k 0, SELECT 0"),
    ),
    "list": Kind(
        f"RPUSH k {FILLER}",
        "LPOP k",
        ("LINDEX k 5000", "LRANGE k 0 9", "LMOVE k k LEFT RIGHT", f"LSET k 5000 {FILLER}"),
    ),
    "stream": Kind(
        f"XADD k #-1 f {FILLER}",
        "XDEL k #-1",
        ("XRANGE k ? + COUNT 10", "XRANGE k - + COUNT 10", "XREVRANGE k + - COUNT 10", "XLEN k"),
    ),
    "group": Kind(
        f"XADD k #-1 f {FILLER}, XREADGROUP GROUP g c STREAMS k >",
        "XACKDEL k g IDS 1 #-1",
        ("XREADGROUP GROUP g d COUNT 10 CLAIM 0 STREAMS k >", "XNACK k g FAIL IDS 1 ?-1", "XADD k IDMP p ? * f v"),
        "XGROUP CREATE k g 0 MKSTREAM",
    ),
    "array": Kind(
        f"ARSET k # {FILLER}",
        "ARDEL k #",
        ("ARGET k ?", f"ARSET k ? {FILLER}", "ARLEN k", "ARSCAN k 0 99999999 LIMIT 10", "ARSCAN k 99999999 0 LIMIT 10"),
    ),
    "bloom": Kind("BF.ADD k m#", "BF.CARD k", ("BF.EXISTS k m?", "BF.ADD k n?"), "BF.RESERVE k 0.01 200000"),
    "json": Kind(
        f'JSON.SET k $.f# {{"n":1,"text":"{FILLER}"}}',
        "JSON.DEL k $.f#",
        ("JSON.GET k $.f?", "JSON.NUMINCRBY k $.f?.n 1", "JSON.OBJLEN k"),
        'JSON.SET k $ {"first":0}',
    ),
}


def skip_reply(client: Client) -> None:
    """Reads one reply of any type."""
    if client.replies.peek(1)[:1] == b"*":
        for _ in range(int(client.replies.readline()[1:])):
            skip_reply(client)
    else:
        client.read()


def send(client: Client, lines: Iterator[str], depth: int) -> int:
    """Sends the commands in pipelines, and returns their number."""
    sent = 0
    while pipeline := [encode(*line.split()) for line in islice(lines, depth)]:
        client.socket.sendall(b"".join(pipeline))
        for _ in pipeline:
            skip_reply(client)
        sent += len(pipeline)
    return sent


@dataclass(frozen=True)
class Side:
    server: Server
    client: Client

    def cpu_s(self) -> float:
        # This is Linux's id of the CPU clock of a process.
        return time.clock_gettime(~self.server.process.pid << 3 | 2)

    def fill(self, kind: Kind, live: range) -> None:
        """Adds the elements up to the end of `live`, and meanwhile removes those before it."""

        def lines() -> Iterator[str]:
            yield from ("FLUSHALL", kind.create)
            for number in range(live.stop):
                # A string cannot lose its beginning, so it only gets its live part.
                if number in live or not kind.remove.startswith("STRLEN"):
                    yield from kind.add.replace("#", str(number)).split(", ")
                if number >= len(live):
                    yield kind.remove.replace("#", str(number - len(live)))

        send(self.client, lines(), 500)

    def cost_us(self, command: str, pick: Callable[[], int]) -> float:
        """Returns the cost in the cheapest round, so that compactions in the background do not count."""
        costs, steps, repeats = [], command.split(", "), 1
        for _ in range(ROUNDS):
            sent, before, began = 0, self.cpu_s(), time.monotonic()
            while time.monotonic() < began + ROUND_S:
                lines = (step.replace("?", str(pick())) for _ in range(repeats) for step in steps)
                sent += send(self.client, lines, PIPELINE)
                repeats = PIPELINE if time.monotonic() < began + ROUND_S / 20 else repeats
            costs.append((self.cpu_s() - before) / sent * 1e6)
        return min(costs)

    def costs(self, kind: Kind, live: range) -> list[float]:
        self.fill(kind, live)
        return [self.cost_us(command, lambda: random.choice(live)) for command in kind.measured]


def compare(ours: Side, theirs: Side, kind: Kind, size: int) -> None:
    shapes = (range(size), range(10 * size), range(10 * size, 11 * size))
    has_type = "unknown command" not in error_of(theirs.client, kind.create)
    own = [ours.costs(kind, live) for live in shapes]
    other = [theirs.costs(kind, live) if has_type else [0.0] * len(kind.measured) for live in shapes]
    for command, mine, its in zip(kind.measured, zip(*own, strict=True), zip(*other, strict=True), strict=True):
        growths = [mine[at] / mine[0] / (its[at] / its[0] if has_type else 1) for at in (1, 2)]
        cells = [f"{cost:,.1f}" if cost else "" for cost in (*mine, *its)]
        print_row(command.replace(FILLER, "…"), *cells, *(f"{growth:.2f}" for growth in growths))


def error_of(client: Client, line: str) -> str:
    try:
        client.run(*line.split())
    except ReplyError as error:
        return str(error)
    return ""


def parse_arguments() -> argparse.Namespace:
    parser = argument_parser(__doc__)
    parser.add_argument("--size", type=int, default=10_000, help="the usual number of elements, over 5,000")
    parser.add_argument("--types", default=",".join(KINDS))
    args = parser.parse_args()
    if args.size <= 5000 or not set(args.types.split(",")) <= set(KINDS):
        parser.error(f"--size must be over 5000, and --types some of {','.join(KINDS)}")
    return args


def main() -> None:
    args = parse_arguments()
    print(f"CPU µs per command at {args.size:,} elements: one Miraft server, and {redis_name(args)}\n")
    shapes = ("10 × size", "10 × history")
    print_header("command", "miraft", *shapes, "redis", *shapes, "growth ÷ Redis: size", "history")
    with open_bench(args) as bench:
        port = free_port()
        server = bench.start((LOOPBACK, port), [bench.miraft, "server", "--port", port, "--dir", "."], {})
        server.wait_for("DBSIZE", "0")
        ours, theirs = (Side(each, bench.connect(each)) for each in (server, bench.start_redis()))
        for name in args.types.split(","):
            compare(ours, theirs, KINDS[name], args.size)


if __name__ == "__main__":
    main()
