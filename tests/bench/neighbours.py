"""The part of `bench search` on vectors: recall and cost of the ten nearest among real embeddings, beside Redis's VSIM."""

import argparse
import itertools
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from chart import curve_chart
from clusters import SECONDS, cluster
from growth import skip_reply
from servers import Client, Word, encode, print_header, print_row, redis_name

Query = Callable[[bytes, int], Sequence[Word]]

DIMENSIONS, NEIGHBOURS = 384, 10
# The number of vectors that are kept out of the index as queries, and of those whose recall is measured.
QUERIES, JUDGED = 500, 200
RECALL = 0.95
SCHEMA = ("v", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", DIMENSIONS, "DISTANCE_METRIC", "COSINE")


@dataclass(frozen=True)
class Side:
    client: Client
    cpu_us: Callable[[], float]

    def load(self, commands: Sequence[Sequence[Word]]) -> float:
        """Returns the CPU time of each command."""
        before = self.cpu_us()
        for start in range(0, len(commands), 100):
            self.client.socket.sendall(b"".join(encode(*command) for command in commands[start : start + 100]))
            for _ in commands[start : start + 100]:
                skip_reply(self.client)
        return (self.cpu_us() - before) / len(commands)

    def names(self, command: Sequence[Word]) -> set[bytes | None]:
        self.client.socket.sendall(encode(*command))
        return set([self.client.read() for _ in range(int(self.client.read() or b""))][-NEIGHBOURS:])

    def point(self, commands: Sequence[Sequence[Word]], truths: Sequence[set[bytes | None]], rounds: int) -> tuple[float, float]:
        """Returns the recall of the queries, and the CPU time of each. They are sent one at a time."""

        def once() -> float:
            before = self.cpu_us()
            for command in commands:
                self.names(command)
            return (self.cpu_us() - before) / len(commands)

        found = (len(self.names(command) & truth) for command, truth in zip(commands, truths, strict=False))
        return statistics.mean(found) / NEIGHBOURS, statistics.median(once() for _ in range(rounds))


def knn(vector: bytes, setting: str) -> Sequence[Word]:
    query = f"*=>[KNN {NEIGHBOURS} @v $q {setting}]"
    return "FT.SEARCH", "near", query, "NOCONTENT", "DIALECT", 2, "TIMEOUT", 50_000, "PARAMS", 2, "q", vector


def by_index(vector: bytes, effort: int) -> Sequence[Word]:
    return knn(vector, f"EF_RUNTIME {effort}")


def by_set(vector: bytes, effort: int) -> Sequence[Word]:
    return "VSIM", "set", "FP32", vector, "COUNT", NEIGHBOURS, "EF", effort


def cost_at_recall(points: Sequence[tuple[float, float]]) -> float:
    """Returns the CPU time at the wanted recall, between the two nearest measurements."""
    for (low, cheaper), (high, dearer) in itertools.pairwise(points):
        if low < RECALL <= high:
            return cheaper + (dearer - cheaper) * (RECALL - low) / (high - low)
    return points[0][1] if points[0][0] >= RECALL else float("nan")


def measure_vectors(args: argparse.Namespace) -> None:
    content, size = args.embeddings.read_bytes(), 4 * DIMENSIONS
    vectors = [content[start : start + size] for start in range(0, len(content), size)]
    queries, stored = vectors[:QUERIES], {f"v:{at}": vector for at, vector in enumerate(vectors[QUERIES:])}
    with cluster(args, 3) as three:
        redis = three.bench.start_redis()
        theirs = three.bench.connect(redis)
        ours = Side(three.bench.connect(three.leader()), lambda: sum(three.cpu_us()))
        other = Side(theirs, lambda: sum(1e6 * float(theirs.info("cpu", f"used_cpu_{mode}")) for mode in ("user", "sys")))
        ours.client.run("FT.CREATE", "near", "SCHEMA", *SCHEMA)
        additions = [("VADD", "set", "FP32", vector, name) for name, vector in stored.items()]
        print_header(f"CPU µs to add one of {len(stored):,} vectors", "")
        print_row("Miraft, HSET, three replicas", f"{ours.load([('HSET', name, 'v', it) for name, it in stored.items()]):,.0f}")
        print_row("Miraft, VADD, three replicas", f"{ours.load(additions):,.0f}")
        print_row(f"{redis_name(args)}, VADD", f"{other.load(additions):,.0f}")
        truths = [ours.names(knn(query, "HYBRID_POLICY ADHOC_BF")) for query in queries[:JUDGED]]
        time.sleep(SECONDS)
        searches: dict[str, tuple[Side, Query, list[int]]] = {
            f"{redis_name(args)}, VSIM": (other, by_set, [10, 20, 40, 100, 300]),
            "Miraft, FT.SEARCH": (ours, by_index, [1, 3, 10, 30, 100]),
            "Miraft, VSIM": (ours, by_set, [10, 30, 100, 300, 1000]),
        }
        curves = {
            name: [side.point([command(query, effort) for query in queries], truths, args.rounds) for effort in efforts]
            for name, (side, command, efforts) in searches.items()
        }
    print()
    print_header("the ten nearest", "EF: recall, CPU µs", f"CPU µs at a recall of {RECALL}", "ratio")
    base = cost_at_recall(next(iter(curves.values())))
    for name, points in curves.items():
        shown = (f"{effort}: {recall:.3f}, {us:,.0f}" for effort, (recall, us) in zip(searches[name][2], points, strict=True))
        print_row(name, " · ".join(shown), f"{cost_at_recall(points):,.0f}", f"{cost_at_recall(points) / base:.2f}")
    if args.chart:
        rates = {name: [(recall, 1e6 / us) for recall, us in points] for name, points in curves.items()}
        args.chart.write_text(curve_chart("Queries a second of one core, by recall of the ten nearest", rates))
