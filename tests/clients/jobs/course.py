"""Runs a job framework while a storage node is killed: see README.md.

    course.py MODULE

The module beside this one has WORKERS, the commands that start its worker processes as their manual says; `enqueue`,
which enqueues jobs each time it is asked for more, and tells their names with how often each has to run; and EXPECTED, a
pattern for lines in the logs of workers that look like complaints and are none.
"""

import asyncio
import importlib
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from select import select

from runs import REDIS_URL, SENTINEL_SETTINGS, runs

AT_ONCE = 20
"""The maximum number of outstanding job runs, which keeps the queue short but rarely empty."""
READY = 60
"""The number of job runs after which the program reports that it is ready."""
AFTERWARDS = 20
"""The number of jobs enqueued after the failures."""
PATIENCE_S = 45
"""The longest allowed time without a job run while jobs are due."""
PAUSE_S = 0.02
PAUSE, PAUSED = Path("pause"), Path("paused")

COMPLAINT = re.compile(r"warn|error|critical|fatal|traceback|exception", re.IGNORECASE)

Enqueue = Callable[[], AsyncGenerator[Mapping[str, int], None]]


class Worker:
    """A worker process of the framework, with its log."""

    def __init__(self, number: int, command: str, url: str) -> None:
        self.log = Path(f"worker-{number}.log")
        environment = {
            **os.environ,
            "REDIS_URL": url,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(Path(__file__).parent),
            "PYTHONUNBUFFERED": "1",
        }
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                shlex.split(command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                process_group=0,
            )

    def check(self) -> None:
        """Ends the program if the worker has ended."""
        if self.process.poll() is not None:
            sys.exit(
                f"a worker ended with {self.process.returncode}:\n{self.log.read_text()}"
            )

    def wait(self) -> None:
        """Waits until the worker has exited."""
        try:
            self.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            sys.exit(f"a worker does not end:\n{self.log.read_text()}")

    def kill(self) -> None:
        """Ends what is left of the worker and its children."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def complaints(self, expected: re.Pattern[str]) -> list[str]:
        """Returns the lines of the worker's log that report a problem."""
        lines = self.log.read_text().splitlines()
        return [
            line
            for line in lines
            if COMPLAINT.search(line) and not expected.search(line)
        ]


class Course:
    """The enqueued jobs and their progress."""

    def __init__(self, workers: Sequence[Worker]) -> None:
        self.workers = workers
        self.expected: Counter[str] = Counter()
        self.seen = 0
        self.last_run = time.monotonic()
        self.gap = 0.0

    def outstanding(self) -> int:
        """Returns the number of outstanding job runs."""
        for worker in self.workers:
            worker.check()
        seen, now = runs(), time.monotonic()
        outstanding = (self.expected - seen).total()
        if seen.total() > self.seen or outstanding == 0:
            self.gap = max(self.gap, now - self.last_run) if self.seen else 0.0
            self.seen, self.last_run = seen.total(), now
        elif now - self.last_run > PATIENCE_S:
            sys.exit(f"nothing runs any more: {self.difference()}")
        return outstanding

    async def until_at_most(self, outstanding: int) -> None:
        """Waits until few enough runs are outstanding, and always pauses briefly to keep the load light."""
        await asyncio.sleep(PAUSE_S)
        while self.outstanding() > outstanding:
            await asyncio.sleep(PAUSE_S)

    async def pause_if_told(self) -> None:
        """Renames the file `pause` once all jobs have run, and waits until it is removed."""
        if PAUSE.exists():
            await self.until_at_most(0)
            PAUSE.rename(PAUSED)
            while PAUSED.exists() and not told_to_end():
                await self.until_at_most(0)

    async def enqueue_until_told(self, enqueue: Enqueue) -> None:
        """Enqueues until the failures are over, then some more, and waits for all."""
        ready, left = False, AFTERWARDS
        async with aclosing(enqueue()) as enqueued:
            async for jobs in enqueued:
                self.expected.update(jobs)
                await self.until_at_most(AT_ONCE)
                if self.seen >= READY and not ready:
                    ready = True
                    print("ready", flush=True)
                await self.pause_if_told()
                left -= told_to_end()
                if left == 0:
                    break
            await self.until_at_most(0)

    def difference(self) -> str:
        """Jobs that did not run as often as they have to; empty if there are none."""
        ran = runs()
        wrong = {job: ran[job] - self.expected[job] for job in ran | self.expected}
        lost = sorted(job for job, more in wrong.items() if more < 0)
        again = sorted(job for job, more in wrong.items() if more > 0)
        if SENTINEL_SETTINGS:
            # A client that loses its connection may send a job again.
            again = []
        return " ".join([*(f"-{job}" for job in lost), *(f"+{job}" for job in again)])


def told_to_end() -> bool:
    """Returns true if stdin was closed."""
    return bool(select([sys.stdin], [], [], 0)[0])


def main() -> None:
    """Runs all steps of the test."""
    module = importlib.import_module(sys.argv[1])
    urls = os.environ.get("WORKER_URLS", REDIS_URL).split(",")
    workers = [
        Worker(n, command, urls[n % len(urls)])
        for n, command in enumerate(module.WORKERS)
    ]
    course = Course(workers)
    try:
        asyncio.run(course.enqueue_until_told(module.enqueue))
        for worker in workers:
            worker.process.terminate()
        for worker in workers:
            worker.wait()
    finally:
        for worker in workers:
            worker.kill()
    if difference := course.difference():
        sys.exit(f"not as often as promised: {difference}")
    expected = re.compile(module.EXPECTED)
    complaints = [line for worker in workers for line in worker.complaints(expected)]
    # Workers rightly complain when their own server dies.
    if complaints and not SENTINEL_SETTINGS:
        sys.exit("\n".join(complaints))
    print(f"runs={course.seen} gap_ms={int(course.gap * 1000)}")


if __name__ == "__main__":
    main()
