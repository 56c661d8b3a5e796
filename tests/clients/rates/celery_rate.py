"""Adds JOBS tasks to the server at REDIS_URL while a worker runs them, and prints the tasks per second."""

import os
import time
import warnings
from multiprocessing import Process

from celery import Celery
from celery.exceptions import SecurityWarning

app = Celery("rate", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


@app.task(name="measure")
def measure(text: str) -> int:
    return len(text)


def main() -> None:
    warnings.simplefilter("ignore", SecurityWarning)
    options = "--quiet worker --pool solo --without-mingle --without-gossip --loglevel ERROR"
    worker = Process(target=app.start, args=(options.split(),))
    worker.start()
    measure.delay("").get()
    began, jobs = time.perf_counter(), int(os.environ["JOBS"])
    results = [measure.delay("x" * 400) for _ in range(jobs)]
    results[-1].get(interval=0.005)
    print(jobs / (time.perf_counter() - began), flush=True)
    worker.kill()
    # The results would each unsubscribe when they are collected.
    os._exit(0)


main()
