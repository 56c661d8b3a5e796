"""Shared by jobs and their programs: the address of the store, and a file that records job runs."""

import os
from collections import Counter
from pathlib import Path

REDIS_URL = os.environ["REDIS_URL"]
SENTINEL_SETTINGS = os.environ.get("SENTINEL_SETTINGS")
"""The path of a file with the framework's settings for Sentinel, which replace REDIS_URL."""
RUNS = Path("runs")


def ran(job: str) -> None:
    """Records a run of a job."""
    file = os.open(RUNS, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(file, f"{job}\n".encode())
    os.close(file)


def runs() -> Counter[str]:
    """Returns the number of runs of each job."""
    return Counter(RUNS.read_text().splitlines() if RUNS.exists() else ())
