"""Measures the cost of commands with thousands of keys and of ordered pipelines on three groups, for groups.py."""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

from across import RATES
from clusters import KEYS, SET, VALUE, Cluster, cluster
from costs import Cost, Meter, in_turns, print_cost_header, print_costs
from servers import TIMEOUT_S, ReplyError, encode, print_row

# The time in which followers apply what the leader has answered.
APPLYING_S = 0.3
PIPED_SETS = 48_000
SUM = """local sum = 0
for _, id in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do sum = sum + #redis.call('GET', 'key:' .. id) end
return sum"""

# A function that prepares a command of some size on an empty cluster, and returns a function that sends it.
Prepare = Callable[[Cluster, int], Callable[[], object]]


def add_bulk(three: Cluster, jobs: int) -> Callable[[], object]:
    command = [os.environ.get("MIRAFT_BULLMQ_PYTHON", sys.executable), str(RATES / "bullmq_bulk.py")]
    variables = {**os.environ, "REDIS_URL": f"redis://{three.leader().address[0]}:6379", "JOBS": str(jobs)}
    return lambda: subprocess.check_output(command, env=variables, timeout=TIMEOUT_S)


def listed_keys(three: Cluster, keys: int) -> Callable[[], object]:
    client = three.bench.connect(three.leader())
    three.fill(keys)
    client.run("RPUSH", "ids", *(f"{number:012}" for number in range(keys)))
    return lambda: client.run("EVAL", SUM, 1, "ids")


def mset(three: Cluster, keys: int) -> Callable[[], object]:
    client = three.bench.connect(three.leader())
    words = [word for number in range(keys) for word in (f"key:{number}", VALUE)]
    return lambda: client.run("MSET", *words)


def whole_cost(meter: Meter, units: int, send: Callable[[], object]) -> Cost:
    """Returns the cost of `send`, with the work that follows its last reply."""
    client = meter.cluster.bench.connect(meter.cluster.servers[0])

    def settle() -> None:
        # DBSIZE waits for the keys that are still lent.
        client.run("DBSIZE")
        time.sleep(APPLYING_S)

    def work() -> int:
        send()
        settle()
        return units

    settle()
    meter.lower_idle()
    return meter.cost(work)


def large_cost(meter: Meter, prepare: Prepare, size: int) -> Cost:
    meter.cluster.bench.connect(meter.cluster.servers[0]).run("FLUSHALL")
    return whole_cost(meter, size, prepare(meter.cluster, size))


def measure_large(args: argparse.Namespace) -> None:
    print_cost_header("three groups · one", "item")
    commands: list[tuple[str, Prepare, list[int]]] = [
        ("`addBulk` of {:,} jobs", add_bulk, [1000, 10_000]),
        ("a script over {:,} listed keys", listed_keys, [5000, 50_000]),
        ("MSET of {:,} keys", mset, [100_000]),
    ]
    for name, prepare, all_sizes in commands:
        sizes = [size for size in all_sizes if args.rows.search(name.format(size))]
        if not sizes:
            continue
        # A command that has failed may still be at work, so each kind gets new clusters.
        with cluster(args, 3, meta_groups=3, meta_gather="false") as three, cluster(args, 3) as one:
            meters = Meter(three), Meter(one)
            for size in sizes:
                try:
                    rounds = in_turns(args.rounds, *(partial(large_cost, meter, prepare, size) for meter in meters))
                except (ReplyError, TimeoutError, subprocess.SubprocessError) as error:
                    print_row(name.format(size), "", "", f"fails: {error}")
                    break
                print_costs(name.format(size), rounds)


def measure_order(args: argparse.Namespace) -> None:
    print_cost_header("three groups, `strict` · `fast`", "SET")
    with cluster(args, 3, meta_groups=3, meta_gather="false") as three:
        meter, server = Meter(three), three.servers[0]
        three.fill(KEYS)
        clients = three.load(server, f"-r {KEYS} -c 50 -P 16 -n {PIPED_SETS} {SET}")
        loader = [str(three.benchmark.with_name("redis-cli")), "-h", server.address[0], "--pipe"]
        sets = b"".join(encode("SET", f"key:{number:012}", VALUE) for number in range(PIPED_SETS))

        def under(order: str, send: Callable[[], object]) -> Cost:
            three.bench.connect(server).run("CONFIG", "SET", "across-groups", order)
            return whole_cost(meter, PIPED_SETS, send)

        for name, command, given in (("SET (50,16)", clients, b""), ("one loader", loader, sets)):
            send = partial(subprocess.check_output, command, input=given, timeout=TIMEOUT_S)
            print_costs(name, in_turns(args.rounds, partial(under, "strict", send), partial(under, "fast", send)))
