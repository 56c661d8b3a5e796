"""Measures one server with more data than its caches hold, beside Kvrocks.

Each side has a memory limit, which includes the page cache, and neither syncs its writes. Kvrocks gets as large caches
and LZ4. CPU time includes the compactions that follow a load. The sides take turns. The limits need root.
"""

import argparse
import contextlib
import os
import random
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from clusters import cluster, within_memory
from servers import LOOPBACK, Bench, Client, Server, argument_parser, free_port, print_header, print_row

MIB = 1 << 20
PIPELINE = 800
# The number of parts in which the keys are loaded.
PARTS = 10
# The share of a core below which a server has no compaction left.
IDLE_SHARE = 0.1

# Each figure by its name, for Miraft and then for Kvrocks.
Figures = dict[str, list[float]]


@dataclass
class Side:
    server: Server
    client: Client
    peak_bytes: int = 0

    def files(self) -> Iterator[Path]:
        return (Path(directory, name) for directory, _, names in os.walk(self.server.data) for name in names)

    def disk_bytes(self) -> int:
        total = 0
        for path in self.files():
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total

    def forget_pages(self) -> None:
        """Drops the server's files from the page cache."""
        for path in self.files():
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def cost_us(self, count: int, work: Callable[["Side"], None]) -> float:
        """Returns the CPU time for each of the `count` commands of `work`."""
        before = self.server.cpu_s()
        work(self)
        last = 0.0
        while self.server.cpu_s() - last > IDLE_SHARE * 0.2:
            last = self.server.cpu_s()
            time.sleep(0.2)
        return (self.server.cpu_s() - before) * 1e6 / count


def sets(numbers: Sequence[int]) -> Callable[[Side], None]:
    """Returns the work of setting these keys to 100 bytes, of which half can be compressed."""
    command = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$100\r\n%b" + b"x" * 50 + b"\r\n"
    parts = (numbers[first : first + PIPELINE] for first in range(0, len(numbers), PIPELINE))
    pipelines = [(len(part), b"".join(command % (it, random.randbytes(50)) for it in part)) for part in parts]

    def work(side: Side) -> None:
        for count, pipeline in pipelines:
            side.client.socket.sendall(pipeline)
            replies = side.client.replies.read(5 * count)
            if replies != b"+OK\r\n" * count:
                raise SystemExit(f"a SET has failed: {replies.replace(b'+OK', b'').strip()!r}")

    return work


def benchmark(args: argparse.Namespace, words: str, *, is_cold: bool) -> Callable[[Side], None]:
    def work(side: Side) -> None:
        if is_cold:
            side.forget_pages()
        host, port = side.server.address
        command = [args.redis.with_name("redis-benchmark"), "-h", host, "-p", str(port), "-r", str(args.keys)]
        subprocess.run([*command, "-d", "100", "-c", "50", *words.split()], check=True, capture_output=True)

    return work


def start_kvrocks(bench: Bench, args: argparse.Namespace) -> Server:
    # These are the shares of docs/operating/sizing.md.
    spare_mib, port = args.memory - 256, free_port()
    options = {"block_cache_size": spare_mib // 5, "write_buffer_size": spare_mib // 32, "compression": "lz4"}
    flags = [word for name, value in options.items() for word in (f"--rocksdb.{name}", str(value))]
    command = [str(args.kvrocks.absolute()), "--bind", LOOPBACK, "--port", str(port), "--dir", ".", *flags]
    server = bench.start((LOOPBACK, port), within_memory(bench, args.memory * MIB, command))
    server.wait_for("PING", "PONG")
    return server


@contextlib.contextmanager
def watching_disks(sides: Sequence[Side]) -> Iterator[None]:
    ended = threading.Event()

    def watch() -> None:
        while not ended.wait(0.2):
            for side in sides:
                side.peak_bytes = max(side.peak_bytes, side.disk_bytes())

    threading.Thread(target=watch, daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def measure(args: argparse.Namespace, sides: Sequence[Side]) -> Figures:
    def costs(count: int, work: Callable[[Side], None]) -> list[float]:
        return [side.cost_us(count, work) for side in sides]

    part = args.keys // PARTS
    loads = [costs(part, sets(range(first * part, (first + 1) * part))) for first in range(PARTS)]
    return {
        "CPU µs of a new key": [sum(side) / PARTS for side in zip(*loads, strict=True)],
        "the same in the first tenth": loads[0],
        "the same in the last tenth": loads[-1],
        "CPU µs of an overwrite": costs(2 * part, sets(random.choices(range(args.keys), k=2 * part))),
        "CPU µs of GET (50,16)": costs(100_000, benchmark(args, "-t get -P 16 -n 100000", is_cold=False)),
        "CPU µs of a cold GET (50,1)": costs(10_000, benchmark(args, "-t get -n 10000", is_cold=True)),
        "CPU µs of a cold SET (50,1)": costs(10_000, benchmark(args, "-t set -n 10000", is_cold=True)),
        "MiB on disk at the end": [side.disk_bytes() / MIB for side in sides],
        "MiB on disk at most": [side.peak_bytes / MIB for side in sides],
    }


def run_round(args: argparse.Namespace) -> Figures:
    with cluster(args, 1, args.memory * MIB, storage_durability="os") as one:
        servers = [one.servers[0], *([start_kvrocks(one.bench, args)] if args.kvrocks else [])]
        sides = [Side(server, one.bench.connect(server)) for server in servers]
        with watching_disks(sides):
            return measure(args, sides)


def show(name: str, rounds: Sequence[Sequence[float]]) -> None:
    cells = [f"{it:,.{int(it < 100)}f}" for it in map(statistics.median, zip(*rounds, strict=True))]
    if ratios := [ours / theirs for ours, *others in rounds for theirs in others]:
        cells += [f"{statistics.median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"]
    print_row(name, *cells)


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--kvrocks", type=Path, help="path of kvrocks; without it, only Miraft is measured")
    parser.add_argument("--keys", type=int, default=2_000_000)
    parser.add_argument("--memory", type=int, default=512, help="the limit of each side in MiB")
    parser.add_argument("--rounds", type=int, default=5, help="each with new servers; medians are shown")
    args = parser.parse_args()
    if args.keys < PARTS or args.memory < 512 or args.rounds < 1:
        parser.error(f"--keys must be at least {PARTS}, --memory at least 512, and --rounds at least 1")
    rounds = [run_round(args) for _ in range(args.rounds)]
    others = ["Kvrocks", "ratio", "in the rounds"] if args.kvrocks else []
    print_header(f"{args.keys:,} keys in {args.memory} MiB", "Miraft", *others)
    for name in rounds[0]:
        show(name, [figures[name] for figures in rounds])


if __name__ == "__main__":
    main()
