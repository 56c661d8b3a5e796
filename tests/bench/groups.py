#!/usr/bin/env python3
"""Measures what several groups gain and cost, and how a move between them affects clients.

    tests/bench/groups.py --bin DIR --redis FILE [--only single,large,…] [--rows REGEX] [--rounds 3] [--chart FILE]

These parts run by default, and print log entries and CPU time:

single   single commands on six grown servers, beside three; --chart draws their gains
servers  pipelines on six grown servers, beside one group, with the same share of a core for each; needs root
large    commands with thousands of keys on three groups, beside one group
order    pipelines under `strict`, beside `fast`
distant  transfers at a round trip of 250 ms

These parts take minutes each, and run only if --only names them:

workers  one server with four groups, on one thread and on two
across   commands with keys in three groups, beside the same commands with a hash tag
instants transfers beside 100 aggregations a second, beside transfers alone
jobs     Celery, rq and BullMQ without hash tags on three groups, beside one group
moves    a split of three servers, beside a restore and beside a lone client
idle     the cost of each idle replica

Options in the environment, such as MIRAFT_PROXY_BUNDLE_COMMANDS=0, apply to all servers.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from across import measure_across, measure_instants, measure_jobs
from bulk import measure_large, measure_order
from clusters import SECONDS, SET, Cluster, cluster, lone_sets, medians, p99
from distant import measure_distant
from scaling import measure_servers, measure_single
from servers import argument_parser, open_bench, print_header, print_row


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
    usual = {"single": measure_single, "servers": measure_servers, "large": measure_large, "order": measure_order}
    usual |= {"distant": measure_distant}
    parts = usual | {"workers": measure_workers, "across": measure_across, "jobs": measure_jobs}
    parts |= {"instants": measure_instants, "moves": measure_moves, "idle": measure_idle}
    parser = argument_parser(__doc__)
    parser.add_argument("--only", default=",".join(usual), help="the measurements to make")
    parser.add_argument("--rows", type=re.compile, default="", help="a pattern for the rows of `servers` and `large`")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=2_000_000, help="keys in the cluster that is split")
    parser.add_argument("--chart", type=Path, help="an SVG file for the gains of the part `single`")
    args = parser.parse_args()
    names = args.only.split(",")
    if not set(names) <= set(parts):
        parser.error(f"--only takes some of {','.join(parts)}")
    if args.chart and "single" not in names:
        parser.error("--chart needs the part `single`")
    for name in names:
        begun = time.monotonic()
        parts[name](args)
        print(flush=True)
        print(f"The part `{name}` took {time.monotonic() - begun:.0f} s.", file=sys.stderr)


if __name__ == "__main__":
    main()
