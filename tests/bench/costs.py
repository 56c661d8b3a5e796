"""Measures the CPU time and the log entries that some work costs a cluster, and compares two such costs."""

import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass

from clusters import Cluster
from servers import print_header, print_row

IDLE_S = 0.7
# The time after which a comparison begins no further round.
COMPARISON_S = 20


@dataclass(frozen=True)
class Cost:
    """The units of work in a second, and the cost of each: on all servers, on the busiest, and in the logs."""

    rate: float
    cpu_us: float
    busiest_us: float
    entries: float


# The measured cost and that of its base, for each round.
Rounds = list[tuple[Cost, Cost]]


class Meter:
    """Measures a cluster, less the CPU time that it uses while idle. The cluster must be idle at first."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.idle_us_per_s = self.sample_idle()
        for _ in range(2):
            self.lower_idle()

    def lower_idle(self) -> None:
        """Takes a further sample of the idle cluster. The lowest counts, because a new cluster is busy at first."""
        self.idle_us_per_s = [min(pair) for pair in zip(self.idle_us_per_s, self.sample_idle(), strict=True)]

    def sample_idle(self) -> list[float]:
        before = self.cluster.cpu_us()
        time.sleep(IDLE_S)
        return [(new - old) / IDLE_S for old, new in zip(before, self.cluster.cpu_us(), strict=True)]

    def cost(self, work: Callable[[], float]) -> Cost:
        """Runs `work`, which returns the number of its units."""
        entries = self.cluster.entries()
        before, begun = self.cluster.cpu_us(), time.monotonic()
        units = work()
        after, seconds = self.cluster.cpu_us(), time.monotonic() - begun
        servers = zip(before, after, self.idle_us_per_s, strict=True)
        used = [max(1, new - old - idle * seconds) / units for old, new, idle in servers]
        return Cost(units / seconds, sum(used), max(used), (self.cluster.entries() - entries) / units)


def in_turns(count: int, measured: Callable[[], Cost], base: Callable[[], Cost]) -> Rounds:
    """Measures both sides in up to `count` rounds, so that a change of the machine's speed affects them alike."""
    end = time.monotonic() + COMPARISON_S
    return [(measured(), base()) for _ in range(count) if time.monotonic() < end]


def ratio(rounds: Rounds, figure: Callable[[Cost], float]) -> float:
    return statistics.median(figure(measured) / figure(base) for measured, base in rounds)


def both(rounds: Rounds, figure: Callable[[Cost], float]) -> str:
    """Formats the median of each side."""
    medians = (statistics.median(map(figure, side)) for side in zip(*rounds, strict=True))
    return " · ".join(f"{median:,.{int(median < 100)}f}" for median in medians)


def print_cost_header(title: str, unit: str, *more: str) -> None:
    print_header(title, f"log entries per 1,000 {unit}s", f"CPU µs per {unit}", "ratio", *more)


def print_costs(name: str, rounds: Rounds, *more: str) -> None:
    entries, cpu = both(rounds, lambda it: 1000 * it.entries), both(rounds, lambda it: it.cpu_us)
    print_row(name, entries, cpu, f"{ratio(rounds, lambda it: it.cpu_us):.2f}", *more)
