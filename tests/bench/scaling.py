"""Measures what growing gains for single commands and for pipelines, for groups.py.

Both sides of a comparison have the same keys, which fit into the memory of one group, and as many clients for each
server. docs/PERFORMANCE.md explains the methods.
"""

import argparse
import binascii
import contextlib
import os
import random
import resource
import select
import socket
import sys
import time
from collections.abc import Iterator
from functools import partial

from chart import ratio_chart
from clusters import GET, KEYS, PLAIN_PORT, SET, VALUE, Cluster, cluster, control_group
from costs import Cost, Meter, both, in_turns, print_cost_header, print_costs, ratio
from servers import TIMEOUT_S, Address, encode, wait_until

RECOMMENDED = "grow --spread"
SINGLE_KEYS = [b"key:%012d" % number for number in range(12_000)]
REQUESTS = {
    "SET": [encode("SET", key, VALUE) for key in SINGLE_KEYS],
    "GET": [encode("GET", key) for key in SINGLE_KEYS],
}
REPLIES = {"SET": b"+OK\r\n", "GET": f"${len(VALUE)}\r\n{VALUE}\r\n".encode()}
SINGLE_S = 0.5
PIPELINES_S = 2
PERIOD_US = 20_000

# The address to which a client sends each of SINGLE_KEYS.
Route = list[Address]


def grow(six: Cluster, how: str) -> None:
    consent = "--no-plain-clients" if how == RECOMMENDED else ""
    six.ask(f"cluster {how} {consent} --yes")
    wait_until("the leaders have spread", six.has_spread_leaders)


def announced_route(nodes: str) -> Route:
    """Returns the route of a cluster client, from the reply to CLUSTER NODES."""
    masters: dict[int, Address] = {}
    for fields in map(str.split, nodes.splitlines()):
        host, port = fields[1].split("@")[0].split(":")
        for bounds in (slots.split("-") for slots in fields[8:]):
            masters |= dict.fromkeys(range(int(bounds[0]), int(bounds[-1]) + 1), (host, int(port)))
    return [masters[binascii.crc_hqx(key, 0) % 16384] for key in SINGLE_KEYS]


class Clients(contextlib.ExitStack):
    """Clients that each follow one of the routes, and wait for a reply before they send the next command."""

    def __init__(self, routes: list[Route], count: int) -> None:
        super().__init__()
        self.routes = routes
        self.poll = self.enter_context(select.epoll())
        self.connections: dict[tuple[int, Address], socket.socket] = {}
        self.owners: dict[int, tuple[int, socket.socket]] = {}
        self.count = count
        addresses = [set(route) for route in routes]
        for client in range(count):
            for address in addresses[client % len(routes)]:
                connection = self.enter_context(socket.create_connection(address))
                self.poll.register(connection, select.EPOLLIN)
                self.connections[client, address] = connection
                self.owners[connection.fileno()] = client, connection

    def run(self, command: str) -> int:
        """Sends the command for SINGLE_S, and returns the number of replies. Exits at an unexpected one."""
        awaited: dict[int, bytes] = {}

        def send(client: int) -> None:
            key = random.randrange(len(SINGLE_KEYS))
            awaited[client] = REPLIES[command]
            self.connections[client, self.routes[client % len(self.routes)][key]].sendall(REQUESTS[command][key])

        done, end = 0, time.monotonic() + SINGLE_S
        for client in range(self.count):
            send(client)
        while awaited:
            for descriptor, _ in self.poll.poll(TIMEOUT_S) or sys.exit(f"{command} gets no reply"):
                client, connection = self.owners[descriptor]
                received, expected = connection.recv(400), awaited.pop(client, b"")
                if not received or not expected.startswith(received):
                    sys.exit(f"{command} has failed: {received!r}")
                if received != expected:
                    awaited[client] = expected[len(received) :]
                    continue
                done += 1
                if time.monotonic() < end:
                    send(client)
        return done


@contextlib.contextmanager
def one_core() -> Iterator[None]:
    """Makes this process and its new children take turns on one core, without interrupting each other."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {max(cores)})
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
        os.sched_setaffinity(0, cores)


@contextlib.contextmanager
def yielding_cluster(args: argparse.Namespace, servers: int, growth: str = "") -> Iterator[Meter]:
    """Runs a cluster that lets its clients go first, so that its work queues up as on a saturated one."""
    with cluster(args, servers) as started:
        started.fill(len(SINGLE_KEYS))
        if growth:
            grow(started, growth)
        for path in started.thread_times():
            with contextlib.suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, int(path.parent.name), 19)
        yield Meter(started)


def routes_of(kind: str, six: Cluster) -> list[Route]:
    if kind == "cluster":
        return [announced_route(six.bench.connect(six.servers[0]).run("CLUSTER", "NODES"))]
    return [[(server.address[0], PLAIN_PORT)] * len(SINGLE_KEYS) for server in six.servers]


def single_gains(args: argparse.Namespace, six: Meter, three: Meter, kind: str) -> dict[str, float]:
    """Prints the rows for one kind of clients, and returns their gains."""
    gains = {}
    for command, count in (("SET", 16), ("SET", 128), ("GET", 128)):
        to_leader = [three.cluster.leader().address] * len(SINGLE_KEYS)
        with Clients(routes_of(kind, six.cluster), 6 * count) as many, Clients([to_leader], 3 * count) as few:
            sides = partial(six.cost, partial(many.run, command)), partial(three.cost, partial(few.run, command))
            # The first round only warms up.
            in_turns(1, *sides)
            rounds = in_turns(args.rounds, *sides)
        name = f"{command}, {count} {kind} clients"
        gains[name] = ratio(rounds, lambda it: 1 / it.busiest_us)
        print_costs(f"{name} per server", rounds, both(rounds, lambda it: it.busiest_us), f"{gains[name]:.2f}")
    return gains


def measure_single(args: argparse.Namespace) -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with one_core(), yielding_cluster(args, 3) as three:
        for growth in (RECOMMENDED, "grow --groups 6"):
            print_cost_header(f"six servers after `{growth}` · three", "command", "µs of the busiest server", "gain")
            with yielding_cluster(args, 6, growth) as six:
                gains = single_gains(args, six, three, "cluster") | single_gains(args, six, three, "plain")
            print()
            if args.chart and growth == RECOMMENDED:
                args.chart.write_text(ratio_chart("Capacity of six servers ÷ three, by clients per server", gains))


def limit_cpu(six: Cluster, cores: float) -> None:
    """Holds each server to a share of a core."""
    quota = int(cores * PERIOD_US)
    first_version = {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota}
    for server in six.servers:
        group = control_group(six.bench, "cpu", first_version, {"cpu.max": f"{quota} {PERIOD_US}"})
        six.bench.stack.callback(server.process.wait)
        six.bench.stack.callback(server.process.kill)
        (group / "cgroup.procs").write_text(str(server.process.pid))


def pipelines_cost(meter: Meter, test: str, depth: int) -> Cost:
    """Returns the cost of commands under a steady load."""

    def work() -> int:
        before = meter.cluster.commands()
        time.sleep(PIPELINES_S)
        return meter.cluster.commands() - before

    with meter.cluster.loaded(test, depth):
        return meter.cost(work)


def measure_servers(args: argparse.Namespace) -> None:
    if os.geteuid() != 0:
        print("The part `servers` is left out, because only root can limit the servers' CPU.")
        return
    cores = (os.cpu_count() or 1) / 8
    title = f"six servers of {cores:g} cores after `{RECOMMENDED}` · with one group"
    print_cost_header(title, "command", "commands/s", "gain")
    with cluster(args, 6) as grown, cluster(args, 6) as one:
        for six in (grown, one):
            six.fill(KEYS)
        grow(grown, RECOMMENDED)
        meters = Meter(grown), Meter(one)
        for six in (grown, one):
            limit_cpu(six, cores)
        for order, test in (("strict", SET), ("strict", GET), ("fast", SET)):
            grown.bench.connect(grown.servers[0]).run("CONFIG", "SET", "across-groups", order)
            for depth in (16, 64):
                name = f"{test.split()[0]}, `{order}` pipelines of {depth}"
                if not args.rows.search(name):
                    continue
                rounds = in_turns(args.rounds, *(partial(pipelines_cost, meter, test, depth) for meter in meters))
                rates, gain = both(rounds, lambda it: it.rate), ratio(rounds, lambda it: it.rate)
                print_costs(name, rounds, rates, f"{gain:.2f}")
