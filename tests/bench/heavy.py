"""Measures how long a GET and a SET of other keys wait beside one heavy command, in Miraft and in Redis.

Miraft is three servers, and Redis has two replicas and `appendfsync always`. Two clients repeat their command at the leader while
redis-cli sends the heavy one. A row has the longest wait of each, and the time of the heavy command itself.
"""

import argparse
import subprocess
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

from clusters import cluster
from durable import start_durable_redis
from servers import Bench, Client, Server, Word, argument_parser, open_bench, print_header, print_row, redis_name

CHUNK = 1000
# The time in which a server ends the work that follows a reply.
SETTLING_S = 1
SCRIPT = "local sum = 0 for at = 1, 100 * ARGV[1] do sum = sum + at % 7 end return sum"
HEAVY = ["SMEMBERS set", "SUNIONSTORE union set other", "HGETALL hash", "COPY hash copy", "SORT list LIMIT 0 10", "EVAL"]


def fill(client: Client, elements: int) -> None:
    fills: dict[str, Callable[[int], Iterable[Word]]] = {
        "SADD set": lambda at: [f"member:{at}"],
        "SADD other": lambda at: [f"member:{2 * at}"],
        "HSET hash": lambda at: [f"field:{at}", "x" * 20],
        "RPUSH list": lambda at: [at * 7919 % elements],
    }
    for start, words_of in fills.items():
        for first in range(0, elements, CHUNK):
            client.run(*start.split(), *(word for at in range(first, first + CHUNK) for word in words_of(at)))


def longest_ms(client: Client, words: list[str], until: list[float]) -> float:
    """Repeats a command until the time in `until`, which another thread sets."""
    longest = 0.0
    while (begun := time.monotonic()) < until[0]:
        client.run(*words)
        longest = max(longest, time.monotonic() - begun)
        time.sleep(0.001)
    return longest * 1000


def measure(args: argparse.Namespace, bench: Bench, server: Server) -> list[list[float]]:
    """Returns the milliseconds of the longest GET, of the longest SET and of the command itself, for each heavy command."""
    reader, writer = bench.connect(server), bench.connect(server)
    fill(writer, args.elements)
    cli = [str(args.redis.absolute().with_name("redis-cli")), "-e", "-h", server.address[0], "-p", str(server.address[1])]
    rows = []
    for command in HEAVY:
        words = ["EVAL", SCRIPT, "1", "key", str(args.elements)] if command == "EVAL" else command.split()
        time.sleep(SETTLING_S)
        until = [float("inf")]
        with ThreadPoolExecutor() as pool:
            waits = [pool.submit(longest_ms, *light, until) for light in ((reader, ["GET", "a"]), (writer, ["SET", "b", "1"]))]
            begun = time.monotonic()
            try:
                subprocess.run([*cli, *words], stdout=subprocess.DEVNULL, check=True)
            finally:
                until[0] = time.monotonic() + SETTLING_S
            took_ms = (time.monotonic() - begun) * 1000
        rows.append([*(wait.result() for wait in waits), took_ms])
    return rows


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--elements", type=int, default=1_000_000, help="the size of each collection")
    args = parser.parse_args()
    with cluster(args, 3) as three:
        ours = measure(args, three.bench, three.leader())
    with open_bench(args) as bench:
        theirs = measure(args, bench, start_durable_redis(bench)[0])
    print_header(f"ms beside {args.elements:,} elements, Miraft · {redis_name(args)}", "longest GET", "longest SET", "the command")
    for command, *figures in zip(HEAVY, ours, theirs, strict=True):
        print_row(command.split()[0], *(f"{own:,.0f} · {other:,.0f}" for own, other in zip(*figures, strict=True)))


if __name__ == "__main__":
    main()
