#!/usr/bin/env python3
"""Passes jobs through a queue with a long backlog on three `miraft server`, and prints the figures of each minute.

    tests/bench/soak.py --bin DIR --redis FILE [--minutes 60] [--backlog 1000000]

The operation is JOB of durable.py, from 50 clients without pipelines. Memory and disk are those of the largest server,
as the mean of the minute's samples.
"""

import contextlib
import os
import statistics
from itertools import cycle
from pathlib import Path

from durable import fill, measure, median, miraft_leader, start_miraft
from servers import Server, argument_parser, open_bench, print_header, print_row
from workloads import KEYS, job

SAMPLES = 6


def resident_mib(server: Server) -> float:
    return int(Path(f"/proc/{server.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def disk_mib(server: Server) -> float:
    blocks = {}
    for directory, _, names in os.walk(server.data):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                status = Path(directory, name).stat()
                blocks[status.st_ino] = status.st_blocks
    return sum(blocks.values()) * 512 / 2**20


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--minutes", type=int, default=60)
    parser.add_argument("--backlog", type=int, default=1_000_000)
    parser.add_argument("--every", type=int, default=1, help="print only the first minute and the multiples of this")
    args = parser.parse_args()
    with open_bench(args) as bench:
        servers, jobs = start_miraft(bench), cycle([job(args.backlog) for _ in range(KEYS)])
        for _ in range(0, args.backlog, KEYS):
            fill(miraft_leader(bench, servers), "JOB", jobs)
        print_header("minute", "jobs/s", "p50 ms", "p99 ms", "client CPU", "resident MiB", "disk MiB")
        for minute in range(1, args.minutes + 1):
            figures, sizes = [], []
            for _ in range(SAMPLES):
                figures.append(measure(miraft_leader(bench, servers), "JOB", jobs, 50, 1, 60 / SAMPLES))
                sizes.append([max(map(size, servers)) for size in (resident_mib, disk_mib)])
            means = (f"{statistics.mean(samples):,.0f}" for samples in zip(*sizes, strict=True))
            if minute == 1 or minute % args.every == 0:
                print_row(str(minute), *median(figures).cells(), *means)


if __name__ == "__main__":
    main()
