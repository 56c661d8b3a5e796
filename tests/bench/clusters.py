"""Starts clusters of servers for the benchmarks of groups and imports, and puts them under load."""

import argparse
import contextlib
import http.client
import json
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from servers import Bench, Server, open_bench, wait_until

SECONDS = 3
# A key in the upper half of the slots, which a split moves.
MOVING_KEY = "a"
# A hash tag in each sixth of the slots.
TAGS = ("{3}", "{b}", "{c}", "{1}", "{d}", "{a}")
SET, GET = f"SET key:__rand_int__ {'x' * 100}", "GET key:__rand_int__"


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

    def has_spread_leaders(self) -> bool:
        leaders = [group["leader"] for group in self.ask("cluster groups")["groups"]]
        return all(leaders) and len(set(leaders)) == min(len(leaders), len(self.servers))

    def metric(self, name: str) -> float:
        """Returns the sum of a metric over all servers and labels."""
        total = 0.0
        for server in self.servers:
            with contextlib.closing(http.client.HTTPConnection(server.address[0], 8080)) as connection:
                connection.request("GET", "/metrics")
                lines = connection.getresponse().read().decode().splitlines()
            total += sum(float(line.split()[-1]) for line in lines if line.startswith(name))
        return total

    def load(self, server: Server, words: str) -> list[str]:
        """Returns the command line of a redis-benchmark."""
        return [str(self.benchmark), "-h", server.address[0], "-d", "100", "--csv", *words.split()]

    def commands(self) -> int:
        clients = [self.bench.connect(server) for server in self.servers]
        return sum(int(client.info("stats", "total_commands_processed")) for client in clients)

    @contextlib.contextmanager
    def loaded(self, test: str, depth: int) -> Iterator[None]:
        """Gives each server 50 clients with pipelines of `depth`, and lets them warm up.

        `test` is the words of a command, in which @ stands for a hash tag of that server.
        """
        with contextlib.ExitStack() as stack:
            for server, tag in zip(self.servers, TAGS, strict=False):
                words = f"-r 100000 -P {depth} -c 50 -n 2000000000 {test.replace('@', tag)}"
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


def control_group(bench: Bench, controller: str, first: Mapping[str, object], second: Mapping[str, object]) -> Path:
    """Creates a control group below this process's, with the limits for the `first` or the `second` version."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    first_version = [controller + path for _, controllers, path in lines if controller in controllers.split(",")]
    parent = Path("/sys/fs/cgroup", (*first_version, lines[-1][2][1:])[0])
    group = Path(tempfile.mkdtemp(prefix="miraft-bench-", dir=parent))
    bench.stack.callback(group.rmdir)
    for name, value in (first if first_version else second).items():
        (group / name).write_text(str(value))
    return group


@contextlib.contextmanager
def cluster(args: argparse.Namespace, count: int, memory_bytes: int = 0, /, **options: object) -> Iterator[Cluster]:
    """Runs `count` servers with `options` as variables, and each within `memory_bytes` unless that is 0."""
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
            if memory_bytes:
                limits = {"memory.limit_in_bytes": memory_bytes}, {"memory.max": memory_bytes}
                group = control_group(bench, "memory", *limits)
                command = ["/bin/sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group), *command]
            servers.append(bench.start((host, 6379), command, variables))
        for server in servers:
            server.wait_for("DBSIZE", "0")
        started = Cluster(bench, servers, args.redis.absolute().with_name("redis-benchmark"))
        if "meta_groups" in options:
            wait_until("the leaders have spread", started.has_spread_leaders)
        yield started


def medians(rounds: int, measure: Callable[[], Sequence[float]]) -> list[float]:
    return [statistics.median(column) for column in zip(*(measure() for _ in range(rounds)), strict=True)]


def lone_sets(three: Cluster, goes_on: Callable[[], bool], key: str = MOVING_KEY) -> list[float]:
    """Returns the milliseconds that each SET of a lone client takes, with a pause after each."""
    client, times = three.bench.connect(three.servers[0]), []
    while goes_on():
        begun = time.perf_counter()
        client.run("SET", key, "x" * 100)
        times.append((time.perf_counter() - begun) * 1000)
        time.sleep(0.001)
    return times


def p99(times: list[float]) -> float:
    return statistics.quantiles(times, n=100)[-1]
