"""Measures commands and job queues whose keys are in three groups, for groups.py."""

import argparse
import contextlib
import os
import signal
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clusters import SECONDS, SET, Cluster, cluster, lone_sets, p99
from servers import TIMEOUT_S, encode, print_header, print_row, wait_until

# The time in which hot slots have gathered.
GATHERING_S = 20
TRANSFER = "redis.call('DECR',KEYS[1])return(redis.call('INCR',KEYS[2]))"
TRANSFERS_PER_S = 200
HASH_TRANSFER = "redis.call('HINCRBY',KEYS[1],'n',-1)return(redis.call('HINCRBY',KEYS[2],'n',1))"
ACCOUNTS = 100
SEARCHES_PER_S = 100
RATES = Path(__file__).absolute().parents[1] / "clients/rates"
JOBS = 1000


def rate(three: Cluster, words: str, seconds: float = SECONDS) -> float:
    """Returns the commands per second of a redis-benchmark with 50 clients, unless `words` say otherwise."""
    with subprocess.Popen(three.load(three.servers[0], f"-n 2000000000 {words}"), stdout=subprocess.DEVNULL) as load:
        time.sleep(1)
        before, begun = three.commands(), time.monotonic()
        time.sleep(seconds)
        found = (three.commands() - before) / (time.monotonic() - begun)
        if load.poll() is not None:
            sys.exit(f"redis-benchmark {words} has failed")
        load.kill()
    return found


def print_pairs(name: str, pairs: list[tuple[float, float]], digits: int = 0) -> None:
    """Prints the medians of the first and the second figures of all rounds, and that of their ratios."""
    medians = (f"{statistics.median(column):,.{digits}f}" for column in zip(*pairs, strict=True))
    print_row(name, *medians, f"{statistics.median(first / second for first, second in pairs):.2f}")


def beside_tagged(args: argparse.Namespace, three: Cluster, name: str, words: str) -> None:
    """Compares a load in which @ stands for nothing with one in which it stands for a hash tag."""
    both = words.replace("@", ""), words.replace("@", "{tag}")
    print_pairs(name, [(rate(three, both[0]), rate(three, both[1])) for _ in range(args.rounds)])


def transfers(keys: int) -> str:
    return f"-r {keys} EVAL {TRANSFER} 2 @k:__rand_int__ @k:__rand_int__"


def p99_beside_transfers(three: Cluster, tag: str) -> float:
    """Returns the 99th percentile of a lone client's SETs in the lender of a steady stream of transfers from `tag`."""
    # Four clients each pause for their share of the time, less that of a transfer.
    pause = str(4 / TRANSFERS_PER_S - 0.003)
    repeat = [str(three.benchmark.with_name("redis-cli")), "-h", three.servers[0].address[0], "-r", "-1", "-i", pause]
    with contextlib.ExitStack() as stack:
        for number in range(4):
            words = [*repeat, "EVAL", TRANSFER, "2", f"{tag}from{number}", f"{{a}}to{number}"]
            stack.callback(stack.enter_context(subprocess.Popen(words, stdout=subprocess.DEVNULL)).kill)
        end = time.monotonic() + SECONDS
        return p99(lone_sets(three, lambda: time.monotonic() < end, "{a}other"))


def p99_without_home(args: argparse.Namespace) -> tuple[float, float]:
    """Returns the 99th percentile of SETs in a group while a stopped group has one of its keys, and before."""
    with cluster(args, 3, meta_groups=3, meta_replication=1, meta_gather="false") as three:
        leaders = [group["leader"].split(":")[0] for group in three.ask("cluster groups")["groups"]]
        at = [server.address[0] for server in three.servers].index(next(it for it in leaders if it != three.servers[0].address[0]))
        home = leaders.index(three.servers[at].address[0])
        own, lent = "bca"[home], "bca"[home - 1]

        def measure() -> float:
            end = time.monotonic() + SECONDS
            return p99(lone_sets(three, lambda: time.monotonic() < end, f"{{{lent}}}other"))

        client, before = three.bench.connect(three.servers[0]), measure()
        client.run("SET", lent, 1)
        client.socket.sendall(encode("EVAL", f"if redis.call('GET', '{lent}') then while true do end end", 1, own))
        wait_until("the key is lent", lambda: three.metric("miraft_storage_group_lent_keys") > 0)
        three.servers[at].process.send_signal(signal.SIGSTOP)
        three.bench.connect(three.servers[0]).socket.sendall(encode("INCR", lent))
        return measure(), before


def measure_across(args: argparse.Namespace) -> None:
    print_header("three groups", "measured", "compared with", "ratio")
    with cluster(args, 3, meta_groups=3, meta_gather="false") as three:
        client = three.bench.connect(three.servers[0])
        for tag in ("", "{tag}"):
            client.run("RPUSH", f"{tag}a", *range(100_000))
        beside_tagged(args, three, "LMOVE/s of a lone client ÷ tagged", "-c 1 LMOVE @a @b LEFT RIGHT")
        beside_tagged(args, three, "transfers/s among 100,000 keys ÷ tagged", transfers(100_000))
        hot = f"-r 2000000000 EVAL {TRANSFER} 2 @hot @new:__rand_int__"
        beside_tagged(args, three, "transfers/s from one hot key to new ones ÷ tagged", hot)
        beside_tagged(args, three, "transfers/s among 10 keys ÷ tagged, not gathered", transfers(10))
        pairs = [(p99_beside_transfers(three, "{b}"), p99_beside_transfers(three, "{a}")) for _ in range(args.rounds)]
        print_pairs(f"p99 ms of SET beside {TRANSFERS_PER_S} transfers/s ÷ beside tagged ones", pairs, 1)

        def under(promise: str, words: str) -> float:
            client.run("CONFIG", "SET", "across-groups", promise)
            return rate(three, f"-r 100000 {words}")

        for name, words in (("MGET/s of 10 keys", "MGET" + " key:__rand_int__" * 10), ("SET/s (50,16)", f"-P 16 {SET}")):
            print_pairs(f"{name}, strict ÷ fast", [(under("strict", words), under("fast", words)) for _ in range(args.rounds)])
    with cluster(args, 3, meta_groups=3, meta_gather_pause_s=1) as three:
        rate(three, transfers(10).replace("@", ""), 2 * GATHERING_S)
        beside_tagged(args, three, "transfers/s among 10 keys ÷ tagged, gathered", transfers(10))
    pairs = [p99_without_home(args) for _ in range(args.rounds)]
    print_pairs("p99 ms of SET while a key is lent to a dead group ÷ before", pairs, 1)


def sums_until(three: Cluster, promise: str, end: float) -> list[str]:
    """Returns the sums of all accounts that a steady stream of aggregations finds."""
    client, sums = three.bench.connect(three.servers[0]), list[str]()
    client.run("CLIENT", "ACROSS-GROUPS", promise)
    begun = time.monotonic()
    while (now := time.monotonic()) < end:
        time.sleep(max(0, begun + len(sums) / SEARCHES_PER_S - now))
        client.run("FT.AGGREGATE", "accounts", "*", "GROUPBY", 0, "REDUCE", "SUM", 1, "@n")
        *_, total = (client.read() for _ in range(4))
        sums.append((total or b"").decode())
    return sums


def measure_instants(args: argparse.Namespace) -> None:
    print_header("transfers/s on three groups", "beside aggregations", "alone", "ratio")
    with cluster(args, 3, meta_groups=3, meta_gather="false") as three, ThreadPoolExecutor() as pool:
        client = three.bench.connect(three.servers[0])
        client.run("FT.CREATE", "accounts", "PREFIX", 1, "account:", "SCHEMA", "n", "NUMERIC", "SORTABLE")
        client.run("HSET", "account:first", "n", 0)
        load = f"-r {ACCOUNTS} EVAL {HASH_TRANSFER} 2 account:__rand_int__ account:__rand_int__"
        for promise in ("strict", "fast"):
            pairs, sums = [], []
            for _ in range(args.rounds):
                reader = pool.submit(sums_until, three, promise, time.monotonic() + SECONDS + 1)
                beside = rate(three, load)
                found = reader.result()
                sums += found
                pairs.append((beside - len(found) / (SECONDS + 1), rate(three, load)))
            per_s, torn = len(sums) / args.rounds / (SECONDS + 1), sum(total != "0" for total in sums)
            print_pairs(f"{promise}: {per_s:.0f} a second, {torn} of {len(sums)} sums wrong", pairs)


def job_rate(three: Cluster, command: list[str]) -> float:
    variables = {**os.environ, "REDIS_URL": f"redis://{three.servers[0].address[0]}:6379", "JOBS": str(JOBS)}
    return float(subprocess.check_output(command, env=variables, timeout=2 * TIMEOUT_S).split()[-1])


def measure_jobs(args: argparse.Namespace) -> None:
    print_header("jobs/s, with gathered slots", "three groups", "one group", "ratio")
    for name, variable in (("Celery", "MIRAFT_PYTHON"), ("rq", "MIRAFT_PYTHON"), ("BullMQ", "MIRAFT_BULLMQ_PYTHON")):
        command = [os.environ.get(variable, sys.executable), str(RATES / f"{name.lower()}_rate.py")]
        with cluster(args, 3, meta_groups=3, meta_gather_pause_s=1) as three, cluster(args, 3) as one:
            end = time.monotonic() + 2 * GATHERING_S
            while time.monotonic() < end:
                job_rate(three, command)
            print_pairs(name, [(job_rate(three, command), job_rate(one, command)) for _ in range(args.rounds)])
