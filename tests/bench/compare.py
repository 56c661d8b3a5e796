#!/usr/bin/env python3
"""Benchmarks Miraft against a single redis-server, in one run on one machine.

    tests/bench/compare.py --bin DIR [--quick] [--only SET,GET] [--parts] [--dev-args "--groups 1"]

Starts three `miraft server`s (through `miraft dev --servers --processes`; the clients connect to the server
that leads) and `redis-server` (no persistence) on free loopback ports, warms up both by writing
all keys, runs redis-benchmark against them alternately, and prints one table: operations per second, p50
and p99 in ms, and CPU microseconds per operation summed over all server processes (not counting the load
generator). The CPU ratio is the figure that matters: on a small machine the rates mostly show who shares
the cores with the load generator. The last column compares Miraft's CPU per operation with that of its
own SET, if SET was measured too.

    --parts          separate meta nodes, storage nodes and proxies instead, with the clients at the first proxy
    --only types     writes to collections, reads of a hundred elements, small changes of long values
"""

import argparse
import csv
import io
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time

from servers import optimised_programs

COLUMNS = [(1, 1), (50, 1), (50, 16), (200, 1), (50, 64)]
TESTS = ["SET", "GET", "INCR", "MSET"]
KEYSPACE = 100_000
# Commands that redis-benchmark lacks, or runs on a single key, which would send every write to one group.
RANDOM = "__rand_int__"
COMMANDS = {
    "HSET": ["HSET", f"hash:{RANDOM}", "field", "value"],
    "LPUSH": ["LPUSH", f"list:{RANDOM}", "element"],
    # A set grows to thirty members in a measurement at 500,000 op/s, and keeps its small encoding up to 128.
    "SADD": ["SADD", f"set:{RANDOM}", f"member:{RANDOM}"],
    "ZADD": ["ZADD", f"zset:{RANDOM}", RANDOM, "member"],
    "HGETALL of 100": ["HGETALL", f"hash100:{RANDOM}"],
    "LRANGE of 100": ["LRANGE", f"list100:{RANDOM}", "0", "99"],
    "ZRANGE of 100": ["ZRANGE", f"zset100:{RANDOM}", "0", "99"],
    # A small change of a long value.
    "HSET among 100": ["HSET", f"hash100:{RANDOM}", "element:050", RANDOM],
    "SETRANGE in 100 KB": ["SETRANGE", f"string100:{RANDOM}", "50000", RANDOM],
}
# The built-in tests of redis-benchmark, which use a single key.
ONE_KEY = {f"{name} of one key": name for name in ["HSET", "LPUSH", "SADD", "ZADD"]}
TYPES = ["SET", *list(COMMANDS)[:4], *ONE_KEY, *list(COMMANDS)[4:]]
# Tests that write to keys of their own.
OWN_KEYS = ["INCR", *list(COMMANDS)[:4]]
# The number of keys with a hundred elements each.
LARGE_KEYS = 100
TICK = os.sysconf("SC_CLK_TCK")


def free_port():
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        return s.getsockname()[1]


def descendants(pid):
    found = [pid]
    for task in os.listdir(f"/proc/{pid}/task"):
        with open(f"/proc/{pid}/task/{task}/children") as f:
            for child in f.read().split():
                found += descendants(int(child))
    return found


def cpu_seconds(pids):
    total = 0
    for pid in pids:
        with open(f"/proc/{pid}/stat") as f:
            fields = f.read().rsplit(")", 1)[1].split()
        total += int(fields[11]) + int(fields[12])
    return total / TICK


class Server:
    def __init__(self, name, port, process):
        self.name, self.port, self.process = name, port, process

    def pids(self):
        return descendants(self.process.pid)

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            self.process.kill()


def start_redis(directory):
    port = free_port()
    process = subprocess.Popen(
        ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no",
         "--dir", directory], stdout=subprocess.DEVNULL)
    await_ping(port, process)
    return Server("redis", port, process)


def start_miraft(binaries, directory, parts, extra):
    miraft = os.path.join(binaries, "miraft")
    layout = [] if parts else ["--servers", "--processes"]
    data = os.path.join(directory, "cluster")
    process = subprocess.Popen(
        [miraft, "dev", "--dir", data, "--port", "0", "--plain-port", "0", *layout, *extra],
        stdout=subprocess.DEVNULL)
    described = os.path.join(data, "cluster.json")
    deadline = time.monotonic() + 60
    while not os.path.exists(described):
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit("miraft dev did not become ready")
        time.sleep(0.1)
    with open(described) as f:
        cluster = json.load(f)
    proxies = [node for node in cluster["nodes"] if node["role"] == "proxy"]
    if not parts:
        pid = leader(miraft, data, cluster, process)["pid"]
        proxies = [proxy for proxy in proxies if proxy["pid"] == pid]
    port = int(plain_address(proxies[0]).rsplit(":", 1)[1])
    await_ping(port, process)
    return Server("miraft", port, process)


def leader(miraft, data, cluster, process):
    """Returns the node of cluster.json that leads the first group."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        shown = subprocess.run([miraft, "cluster", "groups", "--json", "--dir", data], capture_output=True)
        name = shown.returncode == 0 and json.loads(shown.stdout)["groups"][0]["leader"]
        if name:
            return next(node for node in cluster["nodes"] if node["name"] == name)
        time.sleep(0.1)
    process.terminate()
    sys.exit("the first group has no leader")


def plain_address(proxy):
    addresses = proxy.get("addresses", proxy)
    return addresses["plain"]


def await_ping(port, process):
    deadline = time.monotonic() + 30
    while True:
        answer = subprocess.run(["redis-cli", "-p", str(port), "ping"], capture_output=True, text=True)
        if "PONG" in answer.stdout:
            return
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"no PONG from port {port}")
        time.sleep(0.1)


def prepare(server):
    """Creates the keys with a hundred elements, and the long strings."""
    lines = []
    for key in range(LARGE_KEYS):
        elements = [f"element:{n:03}" for n in range(100)]
        name = f"{key:012}"
        lines.append(" ".join(["HSET", f"hash100:{name}", *(f"{e} {n}" for n, e in enumerate(elements))]))
        lines.append(f"SETRANGE string100:{name} 100000 x")
        lines.append(" ".join(["DEL", f"list100:{name}"]))
        lines.append(" ".join(["RPUSH", f"list100:{name}", *elements]))
        lines.append(" ".join(["ZADD", f"zset100:{name}", *(f"{n} {e}" for n, e in enumerate(elements))]))
    subprocess.run(["redis-cli", "-p", str(server.port)], input="\n".join(lines), text=True, check=True,
                   stdout=subprocess.DEVNULL)


def load_of(test):
    """Returns the redis-benchmark arguments that select the test."""
    if test not in COMMANDS:
        return ["-r", str(KEYSPACE), "-t", ONE_KEY.get(test, test).lower()]
    keys = LARGE_KEYS if "100" in test else KEYSPACE
    return ["-r", str(keys), *COMMANDS[test]]


def benchmark(server, clients, pipeline, requests, load):
    """Runs redis-benchmark once and returns its last row."""
    command = ["redis-benchmark", "-h", "127.0.0.1", "-p", str(server.port), "-c", str(clients),
               "-P", str(pipeline), "-n", str(requests), "-d", "100", "--csv", *load]
    out = subprocess.run(command, capture_output=True, text=True, timeout=180)
    rows = [row for row in csv.DictReader(io.StringIO(out.stdout))]
    if out.returncode != 0 or not rows:
        sys.exit(f"redis-benchmark failed: {out.stdout}{out.stderr}")
    return rows[-1]


def warm_up(server, test):
    """Writes each key several times, because new keys and freshly allocated memory cost more."""
    benchmark(server, 50, 16, 5 * KEYSPACE, load_of(test))


def compared(servers, test, clients, pipeline, seconds, rounds):
    """Measures the servers in alternating rounds and returns the medians for each."""
    runs = [[measure(server, test, clients, pipeline, seconds) for server in servers] for _ in range(rounds)]
    return [{name: statistics.median(run[name] for run in of_one) for name in of_one[0]} for of_one in zip(*runs)]


def measure(server, test, clients, pipeline, seconds):
    """One redis-benchmark run, sized from a short trial so that it lasts about `seconds`."""
    def run(requests):
        load, pids = load_of(test), server.pids()
        before, at = cpu_seconds(pids), time.monotonic()
        row = benchmark(server, clients, pipeline, requests, load)
        return row, cpu_seconds(pids) - before, time.monotonic() - at
    trial = 2000 * pipeline if clients > 1 else 2000
    _, _, took = run(trial)
    requests = max(trial, int(trial / max(took, 0.05) * seconds))
    row, spent, _ = run(requests)
    return {"rps": float(row["rps"]), "p50": float(row["p50_latency_ms"]),
            "p99": float(row["p99_latency_ms"]), "cpu": spent / requests * 1e6}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=optimised_programs, required=True, help="directory of the built binaries")
    parser.add_argument("--quick", action="store_true", help="one round of one second a cell")
    parser.add_argument("--rounds", type=int, default=3, help="of two seconds each for a cell; medians are shown")
    parser.add_argument("--only", default=",".join(TESTS))
    parser.add_argument("--columns", default="", help='such as "50:1,50:16"')
    parser.add_argument("--parts", action="store_true", help="measure separate nodes and proxies")
    parser.add_argument("--dev-args", default="", help="more arguments for miraft dev")
    parser.add_argument("--json", help="also write the figures here")
    args = parser.parse_args()
    seconds, rounds = (1, 1) if args.quick else (2, args.rounds)
    columns = [tuple(map(int, c.split(":"))) for c in args.columns.split(",") if c] or COLUMNS

    directory = tempfile.mkdtemp(prefix="miraft-bench-")
    servers, figures = [], []
    try:
        servers = [start_miraft(args.bin, directory, args.parts, args.dev_args.split()), start_redis(directory)]
        print(f"| test | clients, pipeline | miraft op/s | p50 ms | p99 ms | CPU µs/op "
              f"| redis op/s | p50 ms | p99 ms | CPU µs/op | CPU ratio | to SET |")
        print("|---|---|---|---|---|---|---|---|---|---|---|---|")
        tests = TYPES if args.only == "types" else args.only.split(",")
        for server in servers:
            warm_up(server, "SET")
            if any("100" in test for test in tests):
                prepare(server)
        of_set = {}
        for test in tests:
            if test in OWN_KEYS:
                for server in servers:
                    warm_up(server, test)
            for clients, pipeline in columns:
                ours, theirs = compared(servers, test, clients, pipeline, seconds, rounds)
                ratio = ours["cpu"] / theirs["cpu"] if theirs["cpu"] else float("nan")
                if test == "SET":
                    of_set[clients, pipeline] = ours["cpu"]
                to_set = ours["cpu"] / of_set[clients, pipeline] if (clients, pipeline) in of_set else None
                figures.append({"test": test, "clients": clients, "pipeline": pipeline,
                                "miraft": ours, "redis": theirs, "ratio": ratio})
                cells = [f"{m['rps']:,.0f} | {m['p50']:.3f} | {m['p99']:.3f} | {m['cpu']:.1f}" for m in (ours, theirs)]
                print(f"| {test} | ({clients},{pipeline}) | {cells[0]} | {cells[1]} | {ratio:.1f} "
                      f"| {'' if to_set is None else format(to_set, '.2f')} |", flush=True)
        if args.json:
            with open(args.json, "w") as f:
                json.dump(figures, f, indent=1)
    finally:
        for server in servers:
            server.stop()
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
