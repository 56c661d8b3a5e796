#!/usr/bin/env python3
"""Runs Redis's own Tcl test suite against Miraft, and counts the tests that a real Redis passes too.

    tests/suites/redis_suite.py --bin DIR --redis FILE SOURCE_DIR [UNIT ...] [--one-node] [--groups N]

SOURCE_DIR is the source tree of the version that --redis names. Only its tests/ is read, and nothing is built.
Each unit runs against a fresh Redis, and then against the plain listener of a fresh `miraft dev --servers`.
A test that hangs counts as failed, and its unit runs again without it.

Some failures are expected (docs/test-suites.md), so they affect the exit status only with --max-failures.
"""

import argparse
import contextlib
import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

LOOPBACK = "127.0.0.1"
START_TIMEOUT_S = 60
HANGS_MAX = 5
DRIVER = Path(__file__).absolute().with_name("driver.tcl")
THREE_SERVERS = ["--servers"]
ONE_NODE = ["--meta", "1", "--nodes", "1", "--proxies", "1", "--durability", "os"]

# The files in tests/unit and tests/unit/type that test commands. The others test the server's memory, files or process.
UNITS = """
    acl acl-v2 array auth bitfield bitops commandlog dump expire functions geo hash hash-field-expire hashexpire
    hyperloglog incr increx info info-command introspection introspection-2 keyspace latency-monitor list list-2 list-3
    multi other pause protocol pubsub pubsubshard querybuf quit scan scripting set slowlog sort stream stream-cgroups
    string tracking violations zset
"""
# The units that the suite skips for an external server, although most of their tests work with one.
FORCED_UNITS = {"acl", "acl-v2", "auth", "hash-field-expire", "info", "pubsubshard"}
EXCLUDED_TAGS = "-needs:repl -needs:save -needs:debug -needs:pfdebug -needs:config-maxmemory -slow"
# Regular expressions for the names of the tests that are left out, by unit.
EXCLUDED_TESTS = {
    "*": "increase dirty|dirty counter",  # changes since the last RDB file
    "dump": "^MIGRATE",  # needs a second server
    "geo": "fuzzy test",  # slow
    "hyperloglog": "^Fuzzing dense/sparse",  # slow
    "info": "eventloop metrics|debug metrics|OOM error",  # Redis's event loop and memory
    "introspection": "^CONFIG (SET|GET) (with multiple|rollback|duplicate|set immutable|hidden|multiple)",  # internals
    "introspection-2": "last access time",  # Redis's LRU clock
    "latency-monitor": "^LATENCY (of expire events|RESET is able)|expire event graph",  # Redis's expiry cycle
    "list-3": "^Stress tester for #3343",  # slow
    "other": "^Coverage: MEMORY (MALLOC-STATS|PURGE)",  # the allocator
    "scan": "regression test for issue #4906",  # slow
    "scripting": "good replicas|does not leak in the Lua stack",  # min-replicas-to-write, and Lua's memory
    "set": "dict containing long chain",  # needs the server's pid
}

# A function that starts a server in an empty directory, and provides its port until the context ends.
Starter = Callable[[Path], contextlib.AbstractContextManager[int]]


@dataclass
class Results:
    """The outcome of one unit. Several tests can have the same name."""

    passed: Counter[str] = field(default_factory=Counter)
    errors: dict[str, str] = field(default_factory=dict)
    # The tests that have begun and not ended. One test can contain another.
    running: list[str] = field(default_factory=list)
    # The last error outside any test, which explains the tests that never began.
    interruption: str = ""

    def record(self, kind: str, text: str) -> None:
        if kind == "testing":
            self.running.append(text)
        elif kind == "ok":
            self.passed[stable_name(self.running.pop())] += 1
        elif kind == "err" and self.running:
            self.errors[stable_name(self.running.pop())] = text.partition("\n")[2]
        elif kind in ("err", "exception"):
            self.interruption = text


def stable_name(test: str) -> str:
    """Removes the numbers of clients, which differ between runs, from a test's name."""
    return re.sub(r"Handle\d+", "Handle", test)


@contextlib.contextmanager
def child(command: list[str], directory: Path, output: int) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program, and kills it with its own children when the context ends."""
    with subprocess.Popen(
        command, cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, process_group=0
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def server(command: list[str], directory: Path, is_ready: Callable[[], bool]) -> Iterator[None]:
    log = directory / "log"
    with log.open("wb") as output, child(command, directory, output.fileno()) as process:
        deadline = time.monotonic() + START_TIMEOUT_S
        while not is_ready():
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{log.read_text()[-4000:]}\n{command[0]} did not become ready")
            time.sleep(0.05)
        yield


@contextlib.contextmanager
def start_redis(program: Path, directory: Path) -> Iterator[int]:
    with socket.create_server((LOOPBACK, 0)) as listener:
        port = listener.getsockname()[1]
    command = [str(program), "--bind", LOOPBACK, "--port", str(port), "--save", ""]
    with server(command, directory, lambda: "Ready to accept" in (directory / "log").read_text()):
        yield port


@contextlib.contextmanager
def start_miraft(program: Path, layout: list[str], directory: Path) -> Iterator[int]:
    description = directory / "data/cluster.json"
    command = [str(program), "dev", "--dir", "data", "--port", "0", "--plain-port", "0", *layout]
    with server(command, directory, description.exists):
        proxy = next(node for node in json.loads(description.read_text())["nodes"] if node["role"] == "proxy")
        yield int(proxy["addresses"]["plain"].rpartition(":")[2])


def events(process: subprocess.Popen[bytes], timeout_s: float) -> Iterator[tuple[str, str]]:
    """Yields the kind and text of the driver's events. Raises TimeoutError if it is silent for too long."""
    assert process.stdout
    pending, other_output = b"", b""
    while select.select([process.stdout], [], [], timeout_s)[0]:
        chunk = os.read(process.stdout.fileno(), 1 << 16)
        if not chunk:
            yield "exception", other_output.decode(errors="replace") or "tclsh ended early"
            return
        *lines, pending = (pending + chunk).split(b"\n")
        for line in lines:
            if line.startswith(b"@event done "):
                return
            if line.startswith(b"@event "):
                _, kind, text = line.decode().split(" ")
                other_output = b""
                yield kind, bytes.fromhex(text).decode(errors="replace")
            else:
                other_output += line + b"\n"
    raise TimeoutError(f"no progress for {timeout_s:g} s")


def run_unit(work: Path, unit: Path, start: Starter, timeout_s: float) -> Results:
    """Runs a unit, such as unit/type/set, from the copy of the suite in `work`."""
    excluded = [f"/{EXCLUDED_TESTS[name]}" for name in ("*", unit.name) if name in EXCLUDED_TESTS]
    hung: dict[str, str] = {}
    while True:
        results = Results(errors=dict(hung))
        with tempfile.TemporaryDirectory(dir=work) as directory, start(Path(directory)) as port:
            command = ["tclsh", str(DRIVER), str(unit), str(unit.name in FORCED_UNITS)]
            command += ["--host", LOOPBACK, "--port", str(port), "--tags", EXCLUDED_TAGS]
            command += ["--durable", "--ignore-encoding", "--ignore-digest"]
            for test in [*excluded, *hung]:
                command += ["--skiptest", test]
            try:
                with child(command, work, subprocess.PIPE) as process:
                    for kind, text in events(process, timeout_s):
                        results.record(kind, text)
            except TimeoutError as error:
                if results.running and results.running[-1] not in hung and len(hung) < HANGS_MAX:
                    hung[results.running[-1]] = str(error)
                    continue
                results.interruption = str(error)
        return results


def select_units(tests: Path, names: list[str]) -> list[Path]:
    """Returns the named units, or all that this suite has, as paths below `tests` without their extension."""
    paths = [Path(folder, name) for name in UNITS.split() for folder in ("unit", "unit/type")]
    known = {path.name: path for path in paths if (tests / f"{path}.tcl").exists()}
    if not known:
        sys.exit(f"{tests} has no test suite: name the source tree of Redis or Valkey")
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"unknown unit {unknown[0]}; the units are: {' '.join(known)}")
    return [known[name] for name in names or known]


def one_line(text: str) -> str:
    return "".join(letter if letter.isprintable() else "?" for letter in " ".join(text.split())[:200])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="directory of the program miraft")
    parser.add_argument("--redis", type=Path, required=True, help="path of redis-server or valkey-server")
    parser.add_argument("source", type=Path, metavar="SOURCE_DIR")
    parser.add_argument("units", nargs="*", default=[], metavar="UNIT", help="such as incr or pubsub; default: all")
    parser.add_argument("--one-node", action="store_true", help="test one node that does not wait for its disk")
    parser.add_argument("--groups", type=int, default=1, help="number of groups")
    parser.add_argument("--timeout-s", type=float, default=45, help="time after which a test counts as hung")
    parser.add_argument("--max-failures", type=int, help="exit with status 1 if more tests fail")
    args = parser.parse_intermixed_args()
    units = select_units(args.source / "tests", args.units)
    miraft, redis = args.bin.absolute() / "miraft", args.redis.absolute()
    for program in ("tclsh", miraft, redis):
        if not shutil.which(program):
            sys.exit(f"the program {program} is needed, but was not found")
    layout = ONE_NODE if args.one_node else THREE_SERVERS
    start_ours = partial(start_miraft, miraft, [*layout, "--groups", str(args.groups)])
    # Valkey's suite looks for its server even if it tests an external one.
    os.environ["VALKEY_BIN_DIR"] = str(redis.parent)
    # Without a handler, SIGTERM would leave the servers running.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))

    total = failures = 0
    with tempfile.TemporaryDirectory(prefix="miraft-suite-") as directory:
        # The suite writes into its own directory.
        work = Path(directory)
        shutil.copytree(args.source / "tests", work / "tests", ignore=shutil.ignore_patterns("tmp", "modules"))
        (work / "tests/tmp").mkdir()
        for unit in units:
            theirs = run_unit(work, unit, partial(start_redis, redis), args.timeout_s)
            ours = run_unit(work, unit, start_ours, args.timeout_s)
            failed, applicable = theirs.passed - ours.passed, theirs.passed.total()
            total += applicable
            failures += failed.total()
            print(f"{unit.name}: {applicable - failed.total()} of {applicable}")
            if theirs.interruption:
                print(f"    {redis.name} did not run all tests: {one_line(theirs.interruption)}")
            for test in failed.elements():
                print(f"    {one_line(test)}: {one_line(ours.errors.get(test, f'not run: {ours.interruption}'))}")
            sys.stdout.flush()
    if not total:
        sys.exit(f"{redis} passes no test, so there is nothing to compare")
    print(f"{total - failures:,} of {total:,} pass")
    if args.max_failures is not None and failures > args.max_failures:
        sys.exit(f"{failures} tests fail, more than {args.max_failures}")


if __name__ == "__main__":
    main()
