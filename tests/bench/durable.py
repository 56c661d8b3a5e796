#!/usr/bin/env python3
"""Compares durable SETs: three `miraft server` against a Redis with two replicas, in one run on one machine.

    tests/bench/durable.py --bin DIR --redis FILE [--columns 50:1,50:16] [--rounds 5] [--seconds 2]

On both sides a write is on two of three disks before its client goes on. Miraft has its default options, and the
clients use the leader's port 6379. Every Redis has `appendfsync always`, and each pipeline ends with WAITAOF 1 1 0.

The sides take turns, and each figure is the median of the rounds. Latency is that of a whole pipeline, with its wait.
redis-benchmark cannot send such a wait, so this script is the client; a "client CPU" near 100 % means that it limits
the rate. A single client is not among the default columns, because its WAITAOF sometimes takes a whole second.
"""

import contextlib
import json
import random
import select
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from itertools import cycle

from servers import (
    TIMEOUT_S,
    Address,
    Bench,
    Client,
    argument_parser,
    encode,
    open_bench,
    print_header,
    print_row,
    redis_name,
)

KEYS = 100_000
VALUE_BYTES = 100
OK = b"+OK\r\n"


@dataclass(frozen=True)
class Side:
    address: Address
    # The command that ends each pipeline, and its valid replies, which all have the same length.
    wait: bytes = b""
    wait_replies: tuple[bytes, ...] = (b"",)


@dataclass(frozen=True)
class Figures:
    sets_per_s: float
    p50_ms: float
    p99_ms: float
    client_cores: float

    def cells(self) -> list[str]:
        return [f"{self.sets_per_s:,.0f}", f"{self.p50_ms:.2f}", f"{self.p99_ms:.2f}", f"{self.client_cores:.0%}"]


@dataclass
class Connection:
    socket: socket.socket
    sent_at: float = 0
    received: bytes = b""

    def send(self, pipeline: bytes) -> None:
        self.sent_at, self.received = time.perf_counter(), b""
        self.socket.sendall(pipeline)


def start_miraft(bench: Bench) -> str:
    """Starts three servers on the default ports of their own loopback addresses. Returns a meta node's address."""
    network = f"127.{random.randint(1, 250)}.{random.randint(0, 249)}"
    hosts = [f"{network}.{number}" for number in (1, 2, 3)]
    ports = {"META_LISTEN": 7300, "STORAGE_LISTEN": 7400, "PROXY_LISTEN": 6379, "PROXY_PLAIN_LISTEN": 6380}
    servers = []
    for host in hosts:
        command = [bench.miraft, "server", "--join", ",".join(hosts), "--advertise", host]
        variables = {f"MIRAFT_{name}": f"{host}:{port}" for name, port in ports.items()}
        servers.append(bench.start((host, 6379), command, variables))
    for server in servers:
        server.wait_for("SET ready 1", "OK")
    return f"{hosts[0]}:7300"


def miraft_leader(bench: Bench, meta: str) -> Side:
    shown = subprocess.check_output([bench.miraft, "cluster", "groups", "--json", "--meta", meta])
    return Side((json.loads(shown)["groups"][0]["leader"].split(":")[0], 6379))


def start_redis(bench: Bench) -> Side:
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]
    master = bench.start_redis(*durable)
    for _ in range(2):
        replica = bench.start_redis(*durable, "--replicaof", *master.address)
        replica.wait_for("INFO replication", "master_link_status:up")
    return Side(master.address, encode("WAITAOF", 1, 1, 0), (b"*2\r\n:1\r\n:1\r\n", b"*2\r\n:1\r\n:2\r\n"))


def pipelines(sets: list[bytes], depth: int, side: Side) -> Iterator[bytes]:
    """Returns the SETs as endless pipelines, which are built beforehand to keep the client light."""
    return cycle([b"".join(sets[at : at + depth]) + side.wait for at in range(0, len(sets) - depth + 1, depth)])


def measure(side: Side, sets: list[bytes], clients: int, depth: int, seconds: float) -> Figures:
    """Keeps one pipeline of each client in flight for `seconds`, and checks every reply."""
    requests, valid = pipelines(sets, depth, side), [OK * depth + reply for reply in side.wait_replies]
    latencies = []
    with contextlib.ExitStack() as stack:
        poll, waiting = stack.enter_context(select.epoll()), {}
        for _ in range(clients):
            client = stack.enter_context(contextlib.closing(Client(side.address)))
            client.run("PING")
            # With a timeout, Python would poll before every call.
            client.socket.settimeout(None)
            poll.register(client.socket, select.EPOLLIN)
            waiting[client.socket.fileno()] = Connection(client.socket)
        began, cpu_before = time.perf_counter(), time.process_time()
        for connection in waiting.values():
            connection.send(next(requests))
        in_time = 0
        while waiting:
            for descriptor, _ in poll.poll(TIMEOUT_S) or sys.exit(f"{side.address} does not reply"):
                connection = waiting[descriptor]
                chunk = connection.socket.recv(1 << 16)
                connection.received += chunk
                if connection.received not in valid:
                    if chunk and any(reply.startswith(connection.received) for reply in valid):
                        continue
                    sys.exit(f"{side.address} replies {connection.received!r}")
                now = time.perf_counter()
                latencies.append(now - connection.sent_at)
                if now - began < seconds:
                    in_time += 1
                    connection.send(next(requests))
                else:
                    poll.unregister(descriptor)
                    del waiting[descriptor]
        client_cores = (time.process_time() - cpu_before) / seconds
    latencies.sort()
    p50_ms, p99_ms = (1000 * latencies[int(len(latencies) * share)] for share in (0.5, 0.99))
    return Figures(in_time * depth / seconds, p50_ms, p99_ms, client_cores)


def median(rounds: list[Figures]) -> Figures:
    return Figures(*(statistics.median(column) for column in zip(*map(astuple, rounds), strict=True)))


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--columns", default="10:1,50:1,200:1,50:16", help="clients:pipeline, with commas")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="of one side in one round")
    args = parser.parse_args()
    columns = [tuple(map(int, column.split(":"))) for column in args.columns.split(",")]
    source = random.Random(0)
    sets = [encode("SET", f"key:{key:012}", source.randbytes(VALUE_BYTES)) for key in source.sample(range(KEYS), KEYS)]

    with open_bench(args) as bench:
        meta, redis = start_miraft(bench), start_redis(bench)
        # New keys and freshly allocated memory cost more.
        for side in (miraft_leader(bench, meta), redis):
            measure(side, sets, 50, 16, 2 * args.seconds)
        print(f"SETs of {VALUE_BYTES} bytes: 3 Miraft servers, and {redis_name(args)} with 2 replicas and WAITAOF\n")
        each = ["p50 ms", "p99 ms", "client CPU"]
        print_header("clients, pipeline", "miraft SET/s", *each, "redis SET/s", *each, "ratio", "ratio in the rounds")
        for clients, depth in columns:
            ours, theirs = [], []
            for _ in range(args.rounds):
                ours.append(measure(miraft_leader(bench, meta), sets, clients, depth, args.seconds))
                theirs.append(measure(redis, sets, clients, depth, args.seconds))
            pairs = zip(ours, theirs, strict=True)
            ratios = [our.sets_per_s / their.sets_per_s if their.sets_per_s else float("inf") for our, their in pairs]
            ratio_cells = [f"{statistics.median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"]
            print_row(f"({clients},{depth})", *median(ours).cells(), *median(theirs).cells(), *ratio_cells)


if __name__ == "__main__":
    main()
