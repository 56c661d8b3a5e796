"""The loop and the embedding that the programs beside this file share: see README.md."""

import os
import sys
import time
from collections.abc import Callable
from select import select

REDIS_URL = os.environ["REDIS_URL"]
READY = 2
"""The number of rounds after which the program reports that it is ready."""
AFTERWARDS = 3
"""The number of rounds that begin after stdin was closed."""
PAUSE_S = 0.05
TOPICS = ("coffee", "train", "garden")
DIMENSIONS = len(TOPICS) + 1


def embed(text: str) -> list[float]:
    """Returns how often the text names each topic, and a constant that keeps the vector from being zero."""
    return [*(float(text.count(topic)) for topic in TOPICS), 0.25]


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"found {found!r}, expected {expected!r}")


def run(one_round: Callable[[int], None]) -> None:
    """Runs rounds until stdin is closed, and then a few more."""
    number, left, longest = 0, AFTERWARDS, 0.0
    while left:
        left -= number >= READY and bool(select([sys.stdin], [], [], PAUSE_S)[0])
        start = time.monotonic()
        one_round(number)
        longest = max(longest, time.monotonic() - start)
        number += 1
        if number == READY:
            print("ready", flush=True)
    print(f"rounds={number} longest_ms={int(longest * 1000)}")
