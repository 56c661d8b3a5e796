"""Starts clusters of servers for the benchmarks of groups and imports, and puts them under load."""

import argparse
import contextlib
import http.client
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from servers import Bench, Client, Server, open_bench, wait_until

SECONDS = 3
# A key in the upper half of the slots, which a split moves.
MOVING_KEY = "a"
PLAIN_PORT = 6380
# The number of keys of a load. They fit into the delta of one group, so that no layout keeps flushing to RocksDB.
KEYS = 100_000
VALUE = "x" * 100
SET, GET = f"SET key:__rand_int__ {VALUE}", "GET key:__rand_int__"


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

    def leader(self) -> Server:
        """Returns the server that leads the first group."""
        wait_until("the group has a leader", lambda: bool(self.ask("cluster groups")["groups"][0]["leader"]))
        host = self.ask("cluster groups")["groups"][0]["leader"].split(":")[0]
        return next(server for server in self.servers if server.address[0] == host)

    def leader_first(self) -> list[Server]:
        leader = self.leader()
        return sorted(self.servers, key=lambda server: server is not leader)

    def samples(self, name: str) -> Iterator[tuple[str, float]]:
        """Yields each series of a metric on each server, with its value."""
        for server in self.servers:
            with contextlib.closing(http.client.HTTPConnection(server.address[0], 8080)) as connection:
                connection.request("GET", "/metrics")
                lines = connection.getresponse().read().decode().splitlines()
            for series, value in (line.rsplit(" ", 1) for line in lines if line.startswith(name)):
                yield series, float(value)

    def metric(self, name: str) -> float:
        """Returns the sum of a metric over all servers and labels."""
        return sum(value for _, value in self.samples(name))

    def entries(self) -> float:
        """Returns the number of log entries of all groups, each by its most advanced replica."""
        return sum(dict(sorted(self.samples("miraft_storage_group_applied_index"))).values())

    def cpu_us(self) -> list[float]:
        return [server.cpu_s() * 1e6 for server in self.servers]

    def fill(self, keys: int) -> None:
        """Sets the keys that redis-benchmark chooses from."""
        client = self.bench.connect(self.servers[0])
        client.run("CLIENT", "ACROSS-GROUPS", "FAST")
        for first in range(0, keys, 1000):
            numbers = range(first, min(keys, first + 1000))
            client.run("MSET", *(word for number in numbers for word in (f"key:{number:012}", VALUE)))

    def load(self, server: Server, words: str) -> list[str]:
        """Returns the command line of a redis-benchmark."""
        return [str(self.benchmark), "-h", server.address[0], "-d", "100", "--csv", *words.split()]

    def commands(self) -> int:
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(contextlib.closing(Client(server.address))) for server in self.servers]
            return sum(int(client.info("stats", "total_commands_processed")) for client in clients)

    @contextlib.contextmanager
    def loaded(self, test: str, depth: int) -> Iterator[None]:
        """Gives each server 50 plain clients that send `test` in pipelines of `depth`, and lets them warm up."""
        words = f"-p {PLAIN_PORT} -r {KEYS} -P {depth} -c 50 -n 2000000000 {test}"
        with contextlib.ExitStack() as stack:
            loads = []
            for server in self.servers:
                loads.append(stack.enter_context(subprocess.Popen(self.load(server, words), stdout=subprocess.DEVNULL)))
                stack.callback(loads[-1].kill)
            time.sleep(1.5)
            yield
            if any(load.poll() is not None for load in loads):
                sys.exit(f"redis-benchmark {words} has failed")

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


def within_memory(bench: Bench, limit_bytes: int, command: Sequence[str]) -> list[str]:
    """Returns a command line that runs `command` with a memory limit."""
    group = control_group(bench, "memory", {"memory.limit_in_bytes": limit_bytes}, {"memory.max": limit_bytes})
    return ["/bin/sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group), *command]


def random_network() -> str:
    """Returns the first three bytes of some loopback addresses."""
    return f"127.{random.randint(1, 250)}.{random.randint(0, 249)}"


@contextlib.contextmanager
def cluster(
    args: argparse.Namespace, count: int, memory_bytes: int = 0, network: str = "", /, **options: object
) -> Iterator[Cluster]:
    """Runs `count` servers with `options` as variables, and each within `memory_bytes` unless that is 0.

    In an option, {host} stands for the server's address. The servers also inherit the options of their roles from
    this process's environment.
    """
    network = network or random_network()
    hosts = [f"{network}.{number + 1}" for number in range(count)]
    ports = {"META_LISTEN": 7300, "STORAGE_LISTEN": 7400, "PROXY_LISTEN": 6379, "PROXY_PLAIN_LISTEN": PLAIN_PORT}
    ports["SERVER_HTTP_LISTEN"] = 8080
    roles = ("MIRAFT_META_", "MIRAFT_STORAGE_", "MIRAFT_PROXY_")
    inherited = {name: value for name, value in os.environ.items() if name.startswith(roles)}
    with open_bench(args) as bench:
        servers = []
        for host in hosts:
            variables = inherited | {f"MIRAFT_{name}": f"{host}:{port}" for name, port in ports.items()}
            for name, value in options.items():
                variables[f"MIRAFT_{name.upper()}"] = str(value).replace("{host}", host)
            command = [bench.miraft, "server", "--join", ",".join(hosts[:3]), "--advertise", host]
            if memory_bytes:
                command = within_memory(bench, memory_bytes, command)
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
