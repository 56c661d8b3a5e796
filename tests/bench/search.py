"""Measures what indexes cost to write and to query, and what queries cost other clients. It prints Markdown tables."""

import argparse
import contextlib
import itertools
import random
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from across import print_pairs, rate, transfers
from clusters import SECONDS, Cluster, cluster, p99
from growth import skip_reply
from neighbours import measure_vectors
from servers import Client, ReplyError, Word, argument_parser, encode, print_header

Command = Sequence[Word]

TAGS = [f"t{number}" for number in range(8)]
# The number of keys that share a value of the tag `t0`.
HITS = 10
WORDS = [f"w{number}" for number in range(20_000)]
# Words are as frequent as in a natural language, by Zipf's law.
CUMULATIVE_WEIGHTS = list(itertools.accumulate(1 / rank for rank in range(1, len(WORDS) + 1)))
MIB = 1 << 20


def send(client: Client, commands: Iterable[Command], depth: int = 200) -> int:
    """Sends the commands in pipelines, and returns their number."""
    rest, sent = iter(commands), 0
    while pipeline := [encode(*command) for command in itertools.islice(rest, depth)]:
        client.socket.sendall(b"".join(pipeline))
        for _ in pipeline:
            skip_reply(client)
        sent += len(pipeline)
    return sent


def total(client: Client, query: Command) -> int:
    """Returns the number of matches of an FT.SEARCH."""
    client.socket.sendall(encode(*query))
    parts = int(client.read() or b"")
    found = int(client.read() or b"")
    for _ in range(parts - 1):
        skip_reply(client)
    return found


def cpu_us(three: Cluster, commands: Iterable[Command], depth: int) -> float:
    """Returns the CPU time of all servers for each pipeline of `depth` commands."""
    with contextlib.closing(Client(three.leader().address)) as client:
        before = sum(three.cpu_us())
        sent = send(client, commands, depth)
        return (sum(three.cpu_us()) - before) / sent * depth


def milliseconds(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return (time.perf_counter() - begun) * 1000


def tagged(prefix: str, numbers: range, tags: int = len(TAGS)) -> Iterator[Command]:
    """Yields an HSET for each number. The first tag joins `HITS` keys, and each further one more."""
    for number in numbers:
        fields = (word for at, tag in enumerate(TAGS[:tags]) for word in (tag, f"v{number // (HITS << at)}"))
        yield ("HSET", f"{prefix}{number}", *fields)


def texts(prefix: str, numbers: range) -> Iterator[Command]:
    for number in numbers:
        words = random.choices(WORDS, cum_weights=CUMULATIVE_WEIGHTS, k=100)
        yield "HSET", f"{prefix}{number}", "body", " ".join(words)


def create_tags(client: Client, prefix: str, tags: int = len(TAGS)) -> None:
    """Creates an index that is named like its prefix, and waits until it is built."""
    client.run("FT.CREATE", prefix, "PREFIX", 1, prefix, "SCHEMA", *(word for tag in TAGS[:tags] for word in (tag, "TAG")))
    total(client, ("FT.SEARCH", prefix, "*", "LIMIT", 0, 0, "TIMEOUT", 50_000))


def by_tag(prefix: str, keys: int) -> Command:
    return "FT.SEARCH", prefix, f"@t0:{{v{random.randrange(keys // HITS)}}}"


def measure_writes(args: argparse.Namespace) -> None:
    print_header("CPU µs of a write", "measured", "compared with", "ratio")
    with cluster(args, 3) as indexed, cluster(args, 3) as plain:
        client = indexed.bench.connect(indexed.servers[0])
        create_tags(client, "in:")
        client.run("FT.CREATE", "text:", "PREFIX", 1, "text:", "SCHEMA", "body", "TEXT")

        def compare(name: str, commands: Callable[[range], Iterator[Command]], count: int) -> None:
            rounds = (range(count * at, count * (at + 1)) for at in range(args.rounds))
            print_pairs(name, [(cpu_us(indexed, commands(it), 200) / 200, cpu_us(plain, commands(it), 200) / 200) for it in rounds], 1)

        compare("HSET outside all prefixes ÷ without an index", lambda numbers: tagged("out:", numbers), 50_000)
        compare("HSET of 8 tags ÷ without an index", lambda numbers: tagged("in:", numbers), 30_000)
        compare("HSET of 100 words ÷ without an index", lambda numbers: texts("text:", numbers), 5_000)


def measure_queries(args: argparse.Namespace) -> None:
    print_header("CPU µs of a query", "measured", "compared with", "ratio")
    few, count = 10_000, 2_000
    with cluster(args, 3) as small, cluster(args, 3) as large:
        for three, keys in (small, few), (large, args.keys):
            client = three.bench.connect(three.servers[0])
            create_tags(client, "k:", 1)
            send(client, tagged("k:", range(keys), 1))
        time.sleep(SECONDS)

        def queries(three: Cluster, keys: int) -> float:
            return cpu_us(three, (by_tag("k:", keys) for _ in range(count)), 1)

        def reads() -> float:
            return cpu_us(small, (("HGETALL", f"k:{random.randrange(few)}") for _ in range(count * HITS)), HITS)

        rounds = [(queries(small, few), reads(), queries(large, args.keys)) for _ in range(args.rounds)]
        print_pairs(f"a tag with {HITS} hits ÷ {HITS} piped HGETALL", [(query, read) for query, read, _ in rounds])
        print_pairs(f"the same among {args.keys:,} keys ÷ {few:,}", [(later, query) for query, _, later in rounds])


@contextlib.contextmanager
def repeating(three: Cluster, query: Callable[[], Command], period_s: float = 0) -> Iterator[None]:
    """Sends queries from another thread, one in each period if they are quick enough."""
    client, has_ended = three.bench.connect(three.servers[0]), threading.Event()

    def repeat() -> None:
        while not has_ended.wait(max(0, period_s - milliseconds(lambda: total(client, query())) / 1000)):
            pass

    thread = threading.Thread(target=repeat)
    thread.start()
    yield
    if not thread.is_alive():
        sys.exit("a query has failed")
    has_ended.set()
    thread.join()


def p99_of_gets(client: Client) -> float:
    times, end = [], time.monotonic() + SECONDS
    while time.monotonic() < end:
        times.append(milliseconds(lambda: client.run("GET", "other")))
        time.sleep(0.001)
    return p99(times)


def measure_long(args: argparse.Namespace) -> None:
    print_header("milliseconds", "measured", "compared with", "ratio")
    with cluster(args, 3) as three:
        client, count = three.bench.connect(three.servers[0]), 50_000
        client.run("FT.CREATE", "text", "SCHEMA", "body", "TEXT")
        send(client, texts("text:", range(count)))
        time.sleep(SECONDS)

        def query_ms(*words: Word, writes: bool = False) -> float:
            def once() -> float:
                send(client, texts("text:", range(int(writes))))
                return milliseconds(lambda: total(client, ("FT.SEARCH", "text", *words)))

            return statistics.median(once() for _ in range(5))

        # This word is just frequent enough for its query to go to a reader thread, which needs the write flushed.
        after_write = [(query_ms("w100", writes=True), query_ms("w100")) for _ in range(args.rounds)]
        print_pairs("a long query right after a write ÷ without one", after_write, 1)
        scored = [(query_ms("w0"), query_ms("w0", "LIMIT", 0, 0)) for _ in range(args.rounds)]
        print_pairs(f"the best 10 for a word in {count:,} texts ÷ their count", scored)

        def beside_query() -> float:
            with repeating(three, lambda: ("FT.SEARCH", "text", "w1*", "TIMEOUT", 50_000)):
                return p99_of_gets(client)

        print_pairs("p99 of GET beside long queries ÷ alone", [(beside_query(), p99_of_gets(client)) for _ in range(args.rounds)], 2)


def measure_loans(args: argparse.Namespace) -> None:
    print_header("transfers/s over three groups", "measured", "compared with", "ratio")
    with cluster(args, 3, meta_groups=3, meta_gather="false") as three:
        client, keys, load = three.bench.connect(three.servers[0]), 10_000, transfers(100_000).replace("@", "")
        create_tags(client, "doc:", 1)
        send(client, tagged("doc:", range(keys), 1))

        def beside_queries() -> float:
            with repeating(three, lambda: by_tag("doc:", keys), 0.01):
                return rate(three, load)

        print_pairs("beside 100 queries/s ÷ alone", [(beside_queries(), rate(three, load)) for _ in range(args.rounds)])


def failover(args: argparse.Namespace, keys: int) -> tuple[float, float]:
    """Returns the milliseconds from a leader's death to the first search, and to the first write."""
    with cluster(args, 3) as three:
        leader = three.leader()
        survivor = next(server for server in three.servers if server is not leader)
        reader, writer = three.bench.connect(survivor), three.bench.connect(survivor)
        create_tags(reader, "k:", 1)
        send(reader, tagged("k:", range(keys), 1))
        leader.process.kill()
        killed = time.perf_counter()
        written: list[float] = []

        def write() -> None:
            while not written:
                with contextlib.suppress(ReplyError):
                    writer.run("SET", "other", 1)
                    written.append(time.perf_counter())

        thread = threading.Thread(target=write)
        thread.start()
        if total(reader, ("FT.SEARCH", "k:", f"@t0:{{v{keys // HITS - 1}}}")) != HITS:
            sys.exit("the first search after the failover is wrong")
        found = time.perf_counter()
        thread.join()
        return (found - killed) * 1000, (written[0] - killed) * 1000


def measure_failover(args: argparse.Namespace) -> None:
    print_header("milliseconds after a leader's death", "measured", "compared with", "ratio")
    print_pairs("first right search ÷ first write", [failover(args, 50_000) for _ in range(args.rounds)])


def measure_memory(args: argparse.Namespace) -> None:
    print_header("MiB", "indexed values", "limit of the server", "ratio")
    limit, size = 512 * MIB, 2048
    with cluster(args, 1, limit) as one:
        client, keys = one.bench.connect(one.servers[0]), 4 * limit // size // HITS * HITS + HITS
        create_tags(client, "k:", 2)
        send(client, ((*command, "payload", random.randbytes(size)) for command in tagged("k:", range(keys), 2)))
        if any(total(client, by_tag("k:", keys)) != HITS for _ in range(1000)):
            sys.exit("a search among more keys than fit in memory is wrong")
        print_pairs("1,000 right searches", [(keys * size / MIB, limit / MIB)])


def main() -> None:
    parts = {"writes": measure_writes, "queries": measure_queries, "long": measure_long, "loans": measure_loans}
    parts |= {"failover": measure_failover, "memory": measure_memory, "vectors": measure_vectors}
    parser = argument_parser(__doc__)
    parser.add_argument("--only", default=",".join(parts), help="the measurements to make")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys of the larger index")
    parser.add_argument("--embeddings", type=Path, help="the file that embeddings.py has made")
    parser.add_argument("--chart", type=Path, help="an SVG file for the part `vectors`")
    args = parser.parse_args()
    if not set(args.only.split(",")) <= set(parts):
        parser.error(f"--only takes some of {','.join(parts)}")
    for name in args.only.split(","):
        parts[name](args)
        print(flush=True)


if __name__ == "__main__":
    main()
