#!/usr/bin/env python3
"""Measures one `miraft server` as a cache: its stored data, its disk, and its hit rate against that of Redis.

    tests/bench/cache.py --bin DIR --redis FILE [--bound-mb 64] [--value-bytes 1000] [--policies allkeys-lru]

The load is cache-aside: pipelined GETs of keys from a Zipf distribution, and a SET of random bytes after each miss,
until Miraft has been sent ten times its `maxmemory`. Both servers get the same GETs in turns, so the clocks of their
policies see the same pace. Redis needs more memory for a key, so its `maxmemory` is adjusted all along to make it hold
as many keys as Miraft.

Stored data (`used_memory`) and disk (the allocated size of the data directory) are multiples of the bound. All figures
leave out the warm-up, in which the first three multiples of the bound are written.
"""

import argparse
import contextlib
import os
import random
import statistics
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import accumulate
from pathlib import Path

from servers import (
    LOOPBACK,
    Client,
    ReplyError,
    argument_parser,
    free_port,
    open_bench,
    print_header,
    print_row,
    redis_name,
)

PIPELINE = 200
ZIPF_EXPONENT = 0.99
# The values of all keys together are this many times the bound.
KEYSPACE_MULTIPLE = 10
SAMPLES_PER_BOUND = 50
# Every key has 16 bytes.
GET = b"*2\r\n$3\r\nGET\r\n$16\r\nkey:%012d\r\n"
SET = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\n%b\r\n"


@dataclass
class Cache:
    """One server under the load, and its figures since the warm-up."""

    client: Client
    value_bytes: int
    gets: int = 0
    hits: int = 0
    key_counts: list[int] = field(default_factory=list)

    def request(self, keys: list[int]) -> int:
        """Reads the keys and writes those that are missing. Returns the bytes of the values written."""
        self.client.socket.sendall(b"".join(GET % key for key in keys))
        missed = [key for key in keys if self.client.read() is None]
        self.gets += len(keys)
        self.hits += len(keys) - len(missed)
        sets = [SET % (key, self.value_bytes, random.randbytes(self.value_bytes)) for key in dict.fromkeys(missed)]
        self.client.socket.sendall(b"".join(sets))
        for _ in sets:
            self.client.read()
        return len(sets) * self.value_bytes

    def count_keys(self) -> int:
        self.key_counts.append(int(self.client.run("DBSIZE")))
        return self.key_counts[-1]

    def used_memory(self) -> int:
        return int(self.client.info("memory", "used_memory"))

    def forget_figures(self) -> None:
        self.gets, self.hits, self.key_counts = 0, 0, []

    def hit_rate(self) -> float:
        return self.hits / self.gets

    def cells(self) -> list[str]:
        return [f"{statistics.mean(self.key_counts):,.0f}", f"{self.hit_rate():.3f}"]


def zipf_pipelines(keys: int) -> Iterator[list[int]]:
    """Yields the same endless sequence of pipelines in every run."""
    source, weights = random.Random(0), list(accumulate(rank**-ZIPF_EXPONENT for rank in range(1, keys + 1)))
    # Popular keys must not be neighbours, which would share blocks on disk.
    by_rank = source.sample(range(keys), keys)
    while True:
        yield source.choices(by_rank, cum_weights=weights, k=PIPELINE)


def allocated_bytes(directory: Path) -> int:
    """Returns the size of the directory as `du` counts it, while files come and go."""
    blocks = {}
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                status = Path(parent, name).lstat()
                blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


def match_key_count(redis: Cache, wanted: int) -> None:
    """Sets Redis's `maxmemory` to what `wanted` keys need, at its present memory per key."""
    redis.client.run("CONFIG", "SET", "maxmemory", redis.used_memory() * wanted // redis.count_keys())


def measure(args: argparse.Namespace, policy: str) -> list[str]:
    """Runs the load against new servers with this policy, and returns the cells of its row."""
    bound = args.bound_mb << 20
    pipelines = zipf_pipelines(KEYSPACE_MULTIPLE * bound // args.value_bytes)
    with open_bench(args) as bench:
        port, limits = free_port(), ["--maxmemory", str(bound), "--maxmemory-policy", policy]
        server = bench.start((LOOPBACK, port), [bench.miraft, "server", "--port", port, "--dir", ".", *limits], {})
        server.wait_for("INFO memory", f"maxmemory:{bound}\r")
        server.wait_for("DBSIZE", "0")
        ours, theirs = (Cache(bench.connect(each), args.value_bytes) for each in (server, bench.start_redis(*limits)))
        written, stored, disk = 0, [], []
        warm_up_samples = args.warm_up * SAMPLES_PER_BOUND
        for sample in range(args.multiples * SAMPLES_PER_BOUND):
            if sample == warm_up_samples:
                ours.forget_figures()
                theirs.forget_figures()
            while written < bound * (sample + 1) / SAMPLES_PER_BOUND:
                keys = next(pipelines)
                written += ours.request(keys)
                theirs.request(keys)
            if sample >= warm_up_samples:
                stored.append(ours.used_memory() / bound)
                disk.append(allocated_bytes(server.data) / bound)
            # Until Miraft is full, its number of keys only tells how many have been written.
            if written >= bound:
                match_key_count(theirs, ours.count_keys())
    sizes = [f"{size:.3f}" for size in (min(stored), max(stored), stored[-1])]
    sizes += [f"{size:.2f}" for size in (max(disk), disk[-1])]
    return [*sizes, *ours.cells(), *theirs.cells(), f"{ours.hit_rate() / theirs.hit_rate():.3f}"]


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--bound-mb", type=int, default=64, help="Miraft's maxmemory, in MiB")
    parser.add_argument("--value-bytes", type=int, default=1000)
    parser.add_argument("--policies", default="allkeys-lru,allkeys-lfu,allkeys-random")
    parser.add_argument("--multiples", type=int, default=10, help="of the bound that are written")
    parser.add_argument("--warm-up", type=int, default=3, help="multiples of the bound that the figures leave out")
    args = parser.parse_args()
    if not 1 <= args.warm_up < args.multiples:
        parser.error("--warm-up must be at least 1, and less than --multiples")

    load = f"{args.multiples} times {args.bound_mb} MiB in values of {args.value_bytes} bytes"
    print(f"{load}: one Miraft server, and {redis_name(args)} with as many keys\n")
    sizes = ["stored: lowest", "highest", "end", "disk: highest", "end"]
    print_header("policy", *sizes, "miraft keys", "hit rate", "redis keys", "hit rate", "hit ratio")
    for policy in args.policies.split(","):
        try:
            print_row(policy, *measure(args, policy))
        except ReplyError as error:
            sys.exit(f"{policy}: a server replies {error}")


if __name__ == "__main__":
    main()
