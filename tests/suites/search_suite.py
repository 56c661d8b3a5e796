#!/usr/bin/env python3
"""Runs the search tests of redis-py or redisvl against Miraft, and counts those that pass.

    tests/suites/search_suite.py --bin DIR SOURCE_DIR [-k EXPRESSION] [--one-node] [--groups N]

SOURCE_DIR is the library's source tree, which is copied and not changed. This Python needs the packages of
requirements-search.txt. Each run of pytest gets the plain listener of a fresh `miraft dev --servers`.

Some failures are expected (docs/test-suites.md), so they affect the exit status only with --max-failures.
"""

import argparse
import json
import re
import shutil
import signal
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from redis_suite import LOOPBACK, ONE_NODE, THREE_SERVERS, Starter, child, one_line, start_miraft

# The files in redisvl's tests/integration that test models and services.
EXCLUDED_FILES = """
    test_cross_encoder_reranker.py test_langcache_semantic_cache_integration.py test_mcp
    test_ollama_vectorizer_integration.py test_rerankers.py test_vectorizers.py
"""
# The errors with which Miraft refuses a feature by name.
REFUSAL = re.compile(r"unknown (sub)?command '[^']*'|[^:]* is not supported")
# The exit statuses of pytest after it has run all selected tests: none failed, some failed, none was selected.
COMPLETE = (0, 1, 5)


@dataclass
class Results:
    """The outcome of one run of pytest. A test that fails in its teardown has not passed."""

    passed: set[str] = field(default_factory=set)
    errors: dict[str, str] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)

    def record(self, kind: str, test: str, text: str) -> None:
        if kind == "passed":
            self.passed.add(test)
        elif kind == "skipped":
            self.skipped[test] = text
        else:
            self.passed.discard(test)
            self.errors.setdefault(test, text)

    def refusals(self) -> dict[str, str]:
        """Returns the tests that ended with the refusal of a feature, each with the words of the refusal."""
        return {test: found[0] for test, error in self.errors.items() if (found := REFUSAL.search(error))}

    def show(self, name: str) -> None:
        print(f"{name}: {len(self.passed)} of {len(self.passed) + len(self.errors)}")
        refusals = self.refusals()
        sections = {
            "use a feature that Miraft refuses": [f"{test}: {one_line(text)}" for test, text in refusals.items()],
            "fail otherwise": [f"{test}: {one_line(e)}" for test, e in self.errors.items() if test not in refusals],
        }
        for title, lines in sections.items():
            if lines:
                print(f"  {len(lines)} {title}:", *lines, sep="\n    ")
        for reason, count in Counter(self.skipped.values()).items():
            print(f"  {count} are skipped and do not count: {one_line(reason)}")
        sys.stdout.flush()


def select_runs(source: Path) -> dict[str, list[str]]:
    """Returns pytest's arguments by the name of the run. `{url}` stands for the cluster's address."""
    if (source / "redis").is_dir() and (source / "tests/test_search.py").exists():
        common = ["tests/test_search.py", "--redis-url={url}", "--redis-mod-url={url}"]
        runs = {f"RESP{n}": [*common, f"--protocol={n}", "-m", "not fixed_client and not onlycluster"] for n in (2, 3)}
        # These tests choose their protocol, and fail with any server if the option overrides it.
        return {**runs, "own protocol": [*common, "-m", "fixed_client"]}
    if (source / "redisvl").is_dir() and (source / "tests/integration").is_dir():
        ignored = [f"--ignore=tests/integration/{name}" for name in EXCLUDED_FILES.split()]
        return {"redisvl": ["tests/integration", *ignored]}
    sys.exit(f"{source} has no search tests: name the source tree of redis-py or redisvl")


def run_pytest(tree: Path, arguments: list[str], start: Starter, is_verbose: bool) -> Results:
    """Runs pytest in the copy `tree` of a source tree, against a fresh cluster."""
    with tempfile.TemporaryDirectory(dir=tree.parent) as directory, start(Path(directory)) as port:
        url, events, log = f"redis://{LOOPBACK}:{port}", Path(directory, "events"), Path(directory, "pytest.log")
        events.touch()
        # The user's variables could name other servers, or hold the keys of services.
        command = ["env", "-i", f"HOME={directory}", f"TMPDIR={directory}", f"REDIS_URL={url}"]
        command += [f"SUITE_EVENTS={events}", f"PYTHONPATH={tree}:{Path(__file__).absolute().parent}"]
        command += [sys.executable, "-B", "-m", "pytest", "-p", "search_plugin", "--tb=short", "--disable-warnings"]
        command += [argument.replace("{url}", url) for argument in arguments]
        with log.open("wb") as output, child(command, tree, output.fileno()) as process:
            status = process.wait()
        if is_verbose:
            print(log.read_text(errors="replace"))
        if status not in COMPLETE:
            sys.exit(f"{log.read_text(errors='replace')[-4000:]}\npytest did not run the tests")
        results = Results()
        for line in events.read_text().splitlines():
            kind, test, text = json.loads(line)
            results.record(kind, re.sub(r"^tests/(integration/)?", "", test), text)
        return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="directory of the program miraft")
    parser.add_argument("source", type=Path, metavar="SOURCE_DIR")
    parser.add_argument("-k", default="", metavar="EXPRESSION", help="select tests by name, as in pytest")
    parser.add_argument("--one-node", action="store_true", help="test one node that does not wait for its disk")
    parser.add_argument("--groups", type=int, default=1, help="number of groups")
    parser.add_argument("--timeout-s", type=float, default=120, help="time after which a test counts as hung")
    parser.add_argument("--max-failures", type=int, help="exit with status 1 if more tests fail, refusals aside")
    parser.add_argument("--verbose", action="store_true", help="also print pytest's output, with its tracebacks")
    args = parser.parse_args()
    runs, miraft = select_runs(args.source), args.bin.absolute() / "miraft"
    if not shutil.which(miraft):
        sys.exit(f"the program {miraft} is needed, but was not found")
    layout = ONE_NODE if args.one_node else THREE_SERVERS
    start = partial(start_miraft, miraft, [*layout, "--groups", str(args.groups)])
    # Without a handler, SIGTERM would leave the servers running.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))

    passed = refused = failures = 0
    with tempfile.TemporaryDirectory(prefix="miraft-suite-") as directory:
        # The tests write into their own directory.
        tree = Path(directory, "source")
        shutil.copytree(args.source, tree, symlinks=True, ignore=shutil.ignore_patterns(".*", "docs"))
        for name, arguments in runs.items():
            results = run_pytest(tree, [*arguments, "-k", args.k, f"--timeout={args.timeout_s}"], start, args.verbose)
            results.show(name)
            passed += len(results.passed)
            refused += len(results.refusals())
            failures += len(results.errors) - len(results.refusals())
    if not (total := passed + refused + failures):
        sys.exit("no test ran: all were skipped, or -k matches none")
    print(f"{passed:,} of {total:,} pass; {refused} use a refused feature, and {failures} fail otherwise")
    if args.max_failures is not None and failures > args.max_failures:
        sys.exit(f"{failures} tests fail, more than {args.max_failures}")


if __name__ == "__main__":
    main()
