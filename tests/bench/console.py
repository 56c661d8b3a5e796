#!/usr/bin/env python3
"""Measures what the console costs, and how soon it answers.

    tests/bench/console.py --bin DIR --redis FILE [--only cost,views,hot] [--rounds 6] [--keys 10000000]

cost   the CPU of SET (50,16) on three servers with an open console, beside three that neither sample nor report
views  the first request for each view, on one server with 100 groups
hot    the time from the start of a Zipf load until its ten hottest keys are named
"""

import argparse
import contextlib
import json
import random
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection

from clusters import Cluster, cluster
from servers import argument_parser, encode, print_header, print_row

VIEWS = ("/", "/cluster", "/charts", "/keys", "/slow", "/backups")
REFRESH_S = 2
WARM_UP_S = 8
ROUND_S = 16


def fetch(servers: Cluster, path: str) -> bytes:
    with contextlib.closing(HTTPConnection(servers.servers[0].address[0], 8080, timeout=60)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != 200:
            raise ConnectionError(f"{path}: {response.status}")
        return response.read()


@contextlib.contextmanager
def repeating(work: Callable[[], object], pause_s: float) -> Iterator[None]:
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(pause_s):
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


@contextlib.contextmanager
def loaded(three: Cluster) -> Iterator[None]:
    """Sends SETs (50,16) to the leader's server."""
    leader = three.ask("cluster slots")["ranges"][0]["leader"].partition(":")[0]
    server = next(server for server in three.servers if server.address[0] == leader)
    command = three.load(server, "-t set -r 100000 -P 16 -c 50 -n 2000000000")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def cpu_per_set(args: argparse.Namespace) -> list[float]:
    """Returns the microseconds without and with the console. Both clusters run at once, and so share all noise."""
    silent = {"proxy_report_activity": "false", "storage_report_activity": "false"}
    with (
        cluster(args, 3, **silent) as off,
        cluster(args, 3) as on,
        repeating(lambda: fetch(on, "/"), REFRESH_S),
        loaded(off),
        loaded(on),
    ):
        time.sleep(WARM_UP_S)
        before = [(sum(side.cpu_us()), side.commands()) for side in (off, on)]
        time.sleep(ROUND_S)
        after = [(sum(side.cpu_us()), side.commands()) for side in (off, on)]
    return [(end[0] - start[0]) / (end[1] - start[1]) for start, end in zip(before, after, strict=True)]


def measure_cost(args: argparse.Namespace) -> None:
    rounds = [cpu_per_set(args) for _ in range(args.rounds)]
    ratios = [watched / plain for plain, watched in rounds]
    error = statistics.stdev(ratios) / len(ratios) ** 0.5
    print_header("CPU µs per SET", "with an open console", "ratio", "its standard error")
    means = (f"{statistics.mean(side):.2f}" for side in zip(*rounds, strict=True))
    print_row(*means, f"{statistics.mean(ratios):.3f}", f"{error:.3f}")


def measure_views(args: argparse.Namespace) -> None:
    with cluster(args, 1, meta_groups=100, storage_durability="os") as one:
        subprocess.check_output(one.load(one.servers[0], f"-t set -r 2000000000 -P 1000 -c 8 -n {args.keys}"))
        print_header(f"first view of {int(one.bench.connect(one.servers[0]).run('DBSIZE')):,} keys", "ms", "KiB")
        for path in VIEWS:
            begun = time.monotonic()
            page = fetch(one, path)
            print_row(path, f"{(time.monotonic() - begun) * 1000:.0f}", f"{len(page) / 1024:.0f}")
            time.sleep(1)


def seconds_until_named(three: Cluster, prefix: str) -> float:
    ranks = random.choices(range(1, 1_000_001), [1 / rank for rank in range(1, 1_000_001)], k=500_000)
    commands = [encode("GET", f"{prefix}{rank}") for rank in ranks]
    clients = [three.bench.connect(server) for server in three.servers]

    def send() -> None:
        client = random.choice(clients)
        client.socket.sendall(b"".join(random.choices(commands, k=500)))
        for _ in range(500):
            client.read()

    hottest, begun = {f"{prefix}{rank}" for rank in range(1, 11)}, time.monotonic()
    with repeating(send, 0):
        while {row["key"] for row in json.loads(fetch(three, "/api/keys"))["hot"][:10]} != hottest:
            time.sleep(0.1)
        return time.monotonic() - begun


def measure_hot(args: argparse.Namespace) -> None:
    print_header("Zipf load over a million keys", "seconds until the ten hottest are named")
    with cluster(args, 3) as three:
        print_row("on an idle cluster", f"{seconds_until_named(three, 'first:'):.1f}")
        print_row("right after another such load", f"{seconds_until_named(three, 'second:'):.1f}")


MEASURES = {"cost": measure_cost, "views": measure_views, "hot": measure_hot}


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--only", default=",".join(MEASURES))
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--keys", type=int, default=10_000_000)
    args = parser.parse_args()
    if args.rounds < 2 or not set(args.only.split(",")) <= set(MEASURES):
        parser.error(f"--rounds must be at least 2, and --only some of {','.join(MEASURES)}")
    for name in args.only.split(","):
        MEASURES[name](args)
        print()


if __name__ == "__main__":
    main()
