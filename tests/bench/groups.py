#!/usr/bin/env python3
"""Measures what several groups gain and cost, and how a move between them affects clients.

    tests/bench/groups.py --bin DIR --redis FILE [--only servers,workers,moves,idle] [--rounds 3] [--keys 2000000]

servers  six servers that a control group each holds to the same share of a core, with one group and with six; needs root
workers  one server with four groups, on one thread and on two
moves    a split of three servers, beside a restore and beside a lone client
idle     the cost of each idle replica
"""

import argparse
import contextlib
import json
import os
import random
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product, starmap
from pathlib import Path
from typing import Any

from servers import Bench, Server, argument_parser, open_bench, print_header, print_row

SECONDS = 3
PERIOD_US = 20_000
# A key in the upper half of the slots, which a split moves.
MOVING_KEY = "a"


@dataclass(frozen=True)
class Cluster:
    bench: Bench
    servers: list[Server]
    benchmark: Path

    def meta(self) -> str:
        return f"{self.servers[0].address[0]}:7300"

    def ask(self, words: str) -> dict[str, Any]:
        """Runs a command of `miraft`, and returns its JSON."""
        command = [self.bench.miraft, *words.split(), "--json", "--meta", self.meta()]
        answer: dict[str, Any] = json.loads(subprocess.check_output(command, stderr=subprocess.DEVNULL))
        return answer

    def load(self, server: Server, words: str) -> list[str]:
        """Returns the command line of a redis-benchmark."""
        return [str(self.benchmark), "-h", server.address[0], "-d", "100", "--csv", *words.split()]

    def commands(self) -> int:
        clients = [self.bench.connect(server) for server in self.servers]
        return sum(int(client.info("stats", "total_commands_processed")) for client in clients)

    @contextlib.contextmanager
    def loaded(self, test: str, depth: int) -> Iterator[None]:
        """Gives each server 50 clients with pipelines of `depth`, and lets them warm up."""
        words = f"-t {test} -r 100000 -P {depth} -c 50 -n 2000000000"
        with contextlib.ExitStack() as stack:
            for server in self.servers:
                process = stack.enter_context(subprocess.Popen(self.load(server, words), stdout=subprocess.DEVNULL))
                stack.callback(process.kill)
            time.sleep(SECONDS)
            yield

    def rate(self, test: str, depth: int) -> float:
        with self.loaded(test, depth):
            before, begun = self.commands(), time.monotonic()
            time.sleep(SECONDS)
            return (self.commands() - before) / (time.monotonic() - begun)

    def thread_times(self) -> dict[Path, int]:
        """Returns the nanoseconds for which each thread has run."""
        times = {}
        for server in self.servers:
            for path in Path(f"/proc/{server.process.pid}/task").glob("*/schedstat"):
                with contextlib.suppress(OSError):
                    times[path] = int(path.read_text().split()[0])
        return times


@contextlib.contextmanager
def cluster(args: argparse.Namespace, count: int, **options: object) -> Iterator[Cluster]:
    """Runs `count` servers with `options` as variables."""
    network = f"127.{random.randint(1, 250)}.{random.randint(0, 249)}"
    hosts = [f"{network}.{number + 1}" for number in range(count)]
    ports = {"META_LISTEN": 7300, "STORAGE_LISTEN": 7400, "PROXY_LISTEN": 6379, "PROXY_PLAIN_LISTEN": 6380}
    ports["SERVER_HTTP_LISTEN"] = 8080
    with open_bench(args) as bench:
        servers = []
        for host in hosts:
            variables = {f"MIRAFT_{name}": f"{host}:{port}" for name, port in ports.items()}
            variables |= {f"MIRAFT_{name.upper()}": str(value) for name, value in options.items()}
            command = [bench.miraft, "server", "--join", ",".join(hosts[:3]), "--advertise", host]
            servers.append(bench.start((host, 6379), command, variables))
        for server in servers:
            server.wait_for("DBSIZE", "0")
        yield Cluster(bench, servers, args.redis.absolute().with_name("redis-benchmark"))


def limit_cpu(bench: Bench, server: Server, cores: float) -> None:
    """Holds a server to a share of a core, in a control group below this process's."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    first_version = [f"cpu{path}" for _, controllers, path in lines if "cpu" in controllers.split(",")]
    group = Path("/sys/fs/cgroup", (*first_version, lines[-1][2][1:])[0], f"miraft-bench-{server.process.pid}")
    group.mkdir()
    bench.stack.callback(group.rmdir)
    bench.stack.callback(server.process.wait)
    bench.stack.callback(server.process.kill)
    quota = int(cores * PERIOD_US)
    limits = {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota}
    for name, value in (limits if first_version else {"cpu.max": f"{quota} {PERIOD_US}"}).items():
        (group / name).write_text(str(value))
    (group / "cgroup.procs").write_text(str(server.process.pid))


def medians(rounds: int, measure: Callable[[], Sequence[float]]) -> list[float]:
    return [statistics.median(column) for column in zip(*(measure() for _ in range(rounds)), strict=True)]


def measure_servers(args: argparse.Namespace) -> None:
    cores = (os.cpu_count() or 1) / 8
    print_header(f"six servers of {cores:g} cores each", "one group", "six groups", "ratio")
    loads = list(product(("set", "get"), (16, 64)))
    with cluster(args, 6) as six:
        for server in six.servers:
            limit_cpu(six.bench, server, cores)
        one = medians(args.rounds, lambda: list(starmap(six.rate, loads)))
        six.ask("cluster grow --yes")
        grown = medians(args.rounds, lambda: list(starmap(six.rate, loads)))
    for (test, depth), before, after in zip(loads, one, grown, strict=True):
        print_row(f"{test.upper()}/s, pipelines of {depth}", f"{before:,.0f}", f"{after:,.0f}", f"{after / before:.2f}")


def cpu_per_set(args: argparse.Namespace, workers: int) -> tuple[float, float]:
    """Returns the microseconds per SET of the busiest thread, and of all."""
    # On few cores, the clients would keep the thread below the default load at which groups leave it.
    options = {"meta_groups": 4, "storage_workers": workers, "storage_worker_busy_percent": 10}
    with cluster(args, 1, **options) as one, one.loaded("set", 16):
        time.sleep(SECONDS)
        commands, before = one.commands(), one.thread_times()
        time.sleep(SECONDS)
        commands, after = one.commands() - commands, one.thread_times()
    used = [(after[path] - before.get(path, 0)) / 1000 / commands for path in after]
    return max(used), sum(used)


def measure_workers(args: argparse.Namespace) -> None:
    print_header("CPU µs per SET, four groups", "one worker", "two workers", "ratio")
    figures = medians(args.rounds, lambda: [*cpu_per_set(args, 1), *cpu_per_set(args, 2)])
    for name, one, two in zip(("busiest thread", "all threads"), figures[:2], figures[2:], strict=True):
        print_row(name, f"{one:.2f}", f"{two:.2f}", f"{two / one:.2f}")


def lone_sets(three: Cluster, goes_on: Callable[[], bool]) -> list[float]:
    """Returns the milliseconds that each SET of a lone client takes, with a pause after each."""
    client, times = three.bench.connect(three.servers[0]), []
    while goes_on():
        begun = time.perf_counter()
        client.run("SET", MOVING_KEY, "x" * 100)
        times.append((time.perf_counter() - begun) * 1000)
        time.sleep(0.001)
    return times


def p99(times: list[float]) -> float:
    return statistics.quantiles(times, n=100)[-1]


def fill(three: Cluster, keys: int) -> None:
    subprocess.check_output(three.load(three.servers[0], f"-t set -r 2000000000 -P 64 -n {keys}"))


def split_and_restore(args: argparse.Namespace) -> tuple[float, float]:
    """Returns the keys per second of a split and of a restore, without clients."""
    with open_bench(args) as archive, cluster(args, 3, storage_archive=archive.directory, storage_move_rate=0) as three:
        fill(three, args.keys)
        three.ask("backup now")
        with cluster(args, 3) as empty:
            restored = empty.ask(f"backup restore --archive {archive.directory}")
        group, begun = three.ask("cluster groups")["groups"][0]["id"], time.monotonic()
        three.ask(f"cluster split {group} --yes")
        took = time.monotonic() - begun
        return three.ask("cluster groups")["groups"][1]["keys"] / took, restored["keys"] / restored["duration_ms"] * 1000


def sets_during_split(args: argparse.Namespace, keys: int, mib_per_s: int) -> list[float]:
    """Returns the median, the 99th percentile and the maximum of a lone client's SETs, before a split and during it."""
    with cluster(args, 3, storage_move_rate=mib_per_s << 20) as three:
        fill(three, keys)
        end = time.monotonic() + SECONDS
        before = lone_sets(three, lambda: time.monotonic() < end)
        three.ask(f"cluster split {three.ask('cluster groups')['groups'][0]['id']} --yes --no-wait")
        wait = [three.bench.miraft, "cluster", "moves", "--wait", "--meta", three.meta()]
        with subprocess.Popen(wait, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as waiting:
            during = lone_sets(three, lambda: waiting.poll() is None)
    return [figure(times) for times in (before, during) for figure in (statistics.median, p99, max)]


def measure_moves(args: argparse.Namespace) -> None:
    print_header("keys/s of a split", "of a restore", "ratio")
    split, restore = medians(args.rounds, lambda: split_and_restore(args))
    print_row(f"{split:,.0f}", f"{restore:,.0f}", f"{split / restore:.2f}")
    print()
    print_header("keys", "`move_rate`", "SET before: p50 ms", "p99", "max", "during a split: p50 ms", "p99", "max")
    for keys, mib_per_s in ((1000, 32), (args.keys // 10, 2), (args.keys // 2, 32)):
        figures = medians(args.rounds, partial(sets_during_split, args, keys, mib_per_s))
        print_row(f"{keys:,}", f"{mib_per_s} MiB/s", *(f"{figure:.1f}" for figure in figures))


def measure_idle(args: argparse.Namespace) -> None:
    print_header("idle replicas on each of three servers", "% of a core", "resident MiB", "threads", "open files")
    for groups in (1, 30, 100):
        with cluster(args, 3, meta_groups=groups) as three:
            time.sleep(SECONDS)
            before = three.thread_times()
            time.sleep(2 * SECONDS)
            after = three.thread_times()
            percent = sum(after[path] - before.get(path, 0) for path in after) / (2 * SECONDS * 1e7)
            processes = [Path(f"/proc/{server.process.pid}") for server in three.servers]
            pages = sum(int((process / "statm").read_text().split()[1]) for process in processes)
            files = sum(len(list((process / "fd").iterdir())) for process in processes)
            totals = (percent, pages * os.sysconf("SC_PAGE_SIZE") / 2**20, len(after), files)
            print_row(str(groups), *(f"{total / 3:.0f}" for total in totals))


def main() -> None:
    parts = {"servers": measure_servers, "workers": measure_workers, "moves": measure_moves, "idle": measure_idle}
    parser = argument_parser(__doc__)
    parser.add_argument("--only", default=",".join(parts), help="the measurements to make")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=2_000_000, help="keys in the cluster that is split")
    args = parser.parse_args()
    for name in args.only.split(","):
        parts[name](args)
        print()


if __name__ == "__main__":
    main()
