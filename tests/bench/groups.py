#!/usr/bin/env python3
"""Measures what several groups gain and cost, and how a move between them affects clients.

    tests/bench/groups.py --bin DIR --redis FILE [--only servers,workers,…] [--rounds 3] [--keys 2000000]

servers  pipelines on six servers, each held to the same share of a core, with one group and with six; needs root
workers  one server with four groups, on one thread and on two
across   commands with keys in three groups, beside the same commands with a hash tag
jobs     Celery, rq and BullMQ without hash tags on three groups, beside one group
moves    a split of three servers, beside a restore and beside a lone client
idle     the cost of each idle replica
"""

import argparse
import os
import statistics
import subprocess
import time
from functools import partial
from itertools import starmap
from pathlib import Path

from across import measure_across, measure_jobs
from clusters import GET, SECONDS, SET, TAGS, Cluster, cluster, control_group, lone_sets, medians, p99
from servers import Bench, Server, argument_parser, open_bench, print_header, print_row, wait_until

PERIOD_US = 20_000
# All hash tags together have as many keys as the other loads. With more, a single group would keep flushing its changes
# to RocksDB, while each of six groups would hold its share in memory.
TAGGED_SET = f"-r {100_000 // len(TAGS)} {SET.replace('key:', '@')}"


def limit_cpu(bench: Bench, server: Server, cores: float) -> None:
    """Holds a server to a share of a core."""
    quota = int(cores * PERIOD_US)
    first_version = {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota}
    group = control_group(bench, "cpu", first_version, {"cpu.max": f"{quota} {PERIOD_US}"})
    bench.stack.callback(server.process.wait)
    bench.stack.callback(server.process.kill)
    (group / "cgroup.procs").write_text(str(server.process.pid))


def measure_servers(args: argparse.Namespace) -> None:
    cores = (os.cpu_count() or 1) / 8
    print_header(f"six servers of {cores:g} cores each", "one group", "six groups: fast", "ratio", "strict", "ratio")
    # Single commands are left out, because their rate would mix their cost with the stalls of the quota.
    loads = {
        "SET/s, pipelines of 16": (SET, 16),
        "SET/s, pipelines of 64": (SET, 64),
        "GET/s, pipelines of 16": (GET, 16),
        "GET/s, pipelines of 64": (GET, 64),
        "SET/s, pipelines of 16 with one hash tag": (TAGGED_SET, 16),
    }
    with cluster(args, 6) as six:
        for server in six.servers:
            limit_cpu(six.bench, server, cores)
        columns = [medians(args.rounds, lambda: list(starmap(six.rate, loads.values())))]
        six.ask("cluster grow --yes")
        wait_until("the leaders have spread", six.has_spread_leaders)

        def under(promise: str, test: str, depth: int) -> float:
            six.bench.connect(six.servers[0]).run("CONFIG", "SET", "across-groups", promise)
            return six.rate(test, depth)

        both = medians(args.rounds, lambda: [under(promise, *load) for load in loads.values() for promise in ("fast", "strict")])
        columns += [both[::2], both[1::2]]
    for name, one, *grown in zip(loads, *columns, strict=True):
        print_row(name, f"{one:,.0f}", *(cell for rate in grown for cell in (f"{rate:,.0f}", f"{rate / one:.2f}")))


def cpu_per_set(args: argparse.Namespace, workers: int) -> tuple[float, float]:
    """Returns the microseconds per SET of the busiest thread, and of all."""
    # On few cores, the clients would keep the thread below the default load at which groups leave it.
    options = {"meta_groups": 4, "storage_workers": workers, "storage_worker_busy_percent": 10}
    with cluster(args, 1, **options) as one, one.loaded(SET, 16):
        one.bench.connect(one.servers[0]).run("CONFIG", "SET", "across-groups", "fast")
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
    parts = {"servers": measure_servers, "workers": measure_workers, "across": measure_across, "jobs": measure_jobs}
    parts |= {"moves": measure_moves, "idle": measure_idle}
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
