#!/usr/bin/env python3
"""Measures a live import from Redis into three servers, its cut-over, and the way back.

    tests/bench/moving.py --bin DIR --redis FILE [--only load,follow,…] [--rounds 3] [--keys 500000]

load    the first copy, beside an import of the same data from a file
follow  the origin's writes, beside those of clients; the pause of a cut-over, beside that of a failover
back    the cost of the way back for SET, and for a long and a short queue
scan    the pause of a cut-over after a scan, beside the announced one
large   ten million keys and a list of 1 GB, into servers of 1 GiB; needs root, and runs once
"""

import argparse
import contextlib
import json
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path

from clusters import SET, Cluster, cluster, medians
from durable import miraft_leader
from servers import Client, ReplyError, Server, argument_parser, print_header, print_row, wait_until

ORIGIN = ("--repl-diskless-sync-delay", 0, "--client-output-buffer-limit", "replica 0 0 0")
WRITES = 500_000
QUEUE_OPERATIONS = 50_000
# The values are 100 characters that hardly compress.
FILL = """for at = ARGV[1] + 0, ARGV[2] - 1 do
    local value = redis.sha1hex(at) .. redis.sha1hex(-at) .. string.sub(redis.sha1hex(at / 7), 21)
    if #KEYS == 0 then redis.call('set', 'key:' .. at, value) else redis.call('rpush', KEYS[1], value) end
end"""


@dataclass(frozen=True)
class Sides:
    three: Cluster
    # The server that leads the group, and to which all commands go.
    leader: Server
    redis: Server

    def run(self, *words: str) -> str:
        """Runs `miraft import`, and returns what it prints."""
        command = [self.three.bench.miraft, "import", *words, "--to", f"{self.leader.address[0]}:6379"]
        ran = subprocess.run(command, text=True, capture_output=True, check=False)
        return ran.stdout if ran.returncode == 0 else sys.exit(ran.stdout + ran.stderr)

    def url(self) -> str:
        return "redis://{}:{}".format(*self.redis.address)

    def connect(self, server: Server) -> Client:
        return self.three.bench.connect(server)

    def fill(self, count: int, *list_name: str) -> None:
        """Gives the origin that many keys, or elements of a list."""
        client = self.connect(self.redis)
        for first in range(0, count, 100_000):
            client.run("EVAL", FILL, len(list_name), *list_name, first, min(count, first + 100_000))

    def send(self, server: Server, count: int, depth: int, command: str) -> None:
        """Sends a command that often, from 50 clients with pipelines of `depth`."""
        words = f"-p {server.address[1]} -r 100000 -c 50 -P {depth} -n {count} {command}"
        subprocess.check_output(self.three.load(server, words))

    def await_write(self, leading: Client, following: Client) -> float:
        """Writes to one side, and returns the milliseconds from the reply until the other side has the write."""
        count, begun = leading.run("INCR", "mark"), time.perf_counter()
        while following.run("GET", "mark") != count:
            time.sleep(0.0005)
        return (time.perf_counter() - begun) * 1000


@contextlib.contextmanager
def both_sides(args: argparse.Namespace, memory_bytes: int = 0) -> Iterator[Sides]:
    with cluster(args, 3, memory_bytes, proxy_spool_dir="spool") as three:
        wait_until("the group has a leader", three.has_spread_leaders)
        address = miraft_leader(three.bench, three.servers).address
        leader = next(server for server in three.servers if server.address == address)
        yield Sides(three, leader, three.bench.start_redis(*ORIGIN))


def seconds(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


def load(args: argparse.Namespace) -> list[float]:
    with both_sides(args) as sides, both_sides(args) as from_file:
        sides.fill(args.keys)
        sides.connect(sides.redis).run("SAVE")
        live = seconds(lambda: sides.run(sides.url()))
        return [args.keys / live, args.keys / seconds(lambda: from_file.run(str(sides.redis.data / "dump.rdb")))]


def longest_pause_ms(clients: list[Client], event: Callable[[], object]) -> float:
    """Returns the longest time between two writes of a client during the event. It takes the next server on a refusal."""
    with ThreadPoolExecutor() as pool:
        times, ended, at = [time.perf_counter()], pool.submit(event), 0
        while True:
            # The first write that begins after the event ends the last pause.
            is_last = ended.done()
            try:
                clients[at].run("INCR", "mark")
            except ReplyError:
                at = (at + 1) % len(clients)
                continue
            times.append(time.perf_counter())
            if is_last:
                break
            time.sleep(0.0005)
        ended.result()
    return max(later - earlier for earlier, later in pairwise(times)) * 1000


def follow(args: argparse.Namespace) -> list[float]:
    with both_sides(args) as sides:
        old, new = sides.connect(sides.redis), sides.connect(sides.leader)
        sides.run(sides.url())

        def catch_up() -> None:
            sides.send(sides.redis, WRITES, 64, SET)
            sides.await_write(old, new)

        # The first writes create the keys.
        catch_up()
        followed, cut_over = WRITES / seconds(catch_up), longest_pause_ms([old, new], lambda: sides.run("cutover"))
        old.run("REPLICAOF", "NO", "ONE")
        sides.run("close", "--yes")
        direct = WRITES / seconds(lambda: sides.send(sides.leader, WRITES, 64, SET))
        other = next(server for server in sides.three.servers if server != sides.leader)

        def kill_leader() -> None:
            sides.leader.process.kill()
            sides.leader.process.wait()

        return [followed, direct, cut_over, longest_pause_ms([sides.connect(other)], kill_leader)]


def cpu_per_set_us(sides: Sides) -> float:
    before = sides.three.thread_times()
    sides.send(sides.leader, WRITES, 16, SET)
    return sum(used - before.get(path, 0) for path, used in sides.three.thread_times().items()) / 1000 / WRITES


def queue_back(args: argparse.Namespace, jobs: int) -> tuple[float, float]:
    """Returns the bytes that go back for each push and pop of a queue, and the median lag in milliseconds."""
    with both_sides(args) as sides, ThreadPoolExecutor() as pool:
        old, new = sides.connect(sides.redis), sides.connect(sides.leader)
        sides.fill(jobs, "queue")
        sides.run(sides.url())
        sides.run("cutover")
        digest = new.run("SCRIPT", "LOAD", "redis.call('lpush', KEYS[1], redis.call('rpop', KEYS[1]))")
        before, lags = int(old.info("replication", "slave_repl_offset")), []
        busy = pool.submit(sides.send, sides.leader, QUEUE_OPERATIONS, 1, f"EVALSHA {digest} 1 queue")
        while not busy.done():
            lags.append(sides.await_write(new, old))
        sent = int(old.info("replication", "slave_repl_offset")) - before
        return sent / QUEUE_OPERATIONS, statistics.median(lags)


def back(args: argparse.Namespace) -> list[float]:
    with both_sides(args) as sides, both_sides(args) as without:
        sides.run(sides.url())
        sides.run("cutover")
        # The first writes create the keys.
        for side in (sides, without):
            side.send(side.leader, WRITES // 2, 64, SET)
        cpu = [cpu_per_set_us(sides), cpu_per_set_us(without)]
    (long_bytes, long_lag), (short_bytes, short_lag) = queue_back(args, 1_000_000), queue_back(args, 1000)
    return [*cpu, long_bytes, short_bytes, long_lag, short_lag]


def scan(args: argparse.Namespace) -> list[float]:
    with both_sides(args) as sides:
        sides.fill(args.keys // 5)
        # The cut-over copies a stream with a consumer group once more.
        sides.send(sides.redis, 100_000, 64, f"XADD jobs * data {'x' * 100}")
        sides.connect(sides.redis).run("XGROUP", "CREATE", "jobs", "workers", 0)
        sides.run("scan", sides.url())
        announced = json.loads(sides.run("status", "--json"))["pause_ms"]
        return [float(re.findall(r"paused for (\d+) ms", sides.run("cutover", "--writers-stopped"))[0]), announced]


def print_large(args: argparse.Namespace) -> None:
    with both_sides(args, 1 << 30) as sides:
        sides.fill(10_000_000)
        sides.fill(10_000_000, "list")
        took, new = seconds(lambda: sides.run(sides.url())), sides.connect(sides.leader)
        sides.run("compare", "--sample", "100000")
        statuses = [Path(f"/proc/{server.process.pid}/status").read_text() for server in sides.three.servers]
        peak_kib = max(int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) for status in statuses)
        print_header("keys", "elements of the list", "seconds", "highest resident MiB")
        counts = int(new.run("DBSIZE")), int(new.run("LLEN", "list")), took, peak_kib / 1024
        print_row(*(f"{count:,.0f}" for count in counts))


# Each measurement returns two figures for each of its rows.
MEASUREMENTS = {
    load: ["keys/s while loading ÷ from a file"],
    follow: ["writes/s while following ÷ SET (50,64)", "pause ms of a cut-over ÷ of a failover"],
    back: [
        "CPU µs of SET (50,16) with the way back ÷ without",
        "bytes back for each job, queue of 1,000,000 ÷ of 1,000",
        "lag ms of the way back, queue of 1,000,000 ÷ of 1,000",
    ],
    scan: ["pause ms of a scan's cut-over ÷ announced"],
}


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--only", default="load,follow,back,scan,large", help="the measurements to make")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=500_000, help="keys of the origin that is loaded")
    args = parser.parse_args()
    print_header("live import", "measured", "compared with", "ratio")
    for measure, rows in MEASUREMENTS.items():
        if measure.__name__ in args.only.split(","):
            figures = medians(args.rounds, partial(measure, args))
            for row, ours, other in zip(rows, figures[::2], figures[1::2], strict=True):
                cells = (f"{figure:,.0f}" if figure >= 100 else f"{figure:.1f}" for figure in (ours, other))
                print_row(row, *cells, f"{ours / other:.2f}")
    if "large" in args.only.split(","):
        print()
        print_large(args)


if __name__ == "__main__":
    main()
