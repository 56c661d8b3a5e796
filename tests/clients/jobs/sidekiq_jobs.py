"""Sidekiq: plain jobs, retries and scheduled jobs. The Ruby side is in sidekiq_jobs.rb."""

import asyncio
from collections.abc import AsyncGenerator
from itertools import count
from pathlib import Path
from subprocess import PIPE

from runs import SENTINEL_SETTINGS

RUBY = Path(__file__).with_suffix(".rb")
WORKERS = [f"sidekiq --require {RUBY} --concurrency 2"] * 2
EXPECTED = "deliberate|Job raised exception|in `perform'$"
LAST_FAILURE = 30
"""Later jobs do not fail: Sidekiq waits up to ten seconds before it tries again."""


async def enqueue() -> AsyncGenerator[dict[str, int], None]:
    client = await asyncio.create_subprocess_exec("ruby", RUBY, stdin=PIPE, stdout=PIPE)
    for number in count():
        fails = number % 4 == 0 and number < LAST_FAILURE
        kind = "fail" if fails else ["record", "later"][number % 2]
        if SENTINEL_SETTINGS:
            # Each pause would have to wait seconds for the scheduler.
            fails, kind = False, "record"
        client.stdin.write(f"{kind} {number}\n".encode())
        answer = await client.stdout.readline()
        assert answer == f"{number}\n".encode(), answer
        yield {f"{number}": 2 if fails else 1}
