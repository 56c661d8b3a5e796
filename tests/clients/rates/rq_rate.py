"""Adds JOBS jobs to the server at REDIS_URL while four workers run them, and prints the jobs per second."""

import os
import time
from multiprocessing import Process

from redis import Redis
from rq import Queue, SimpleWorker

WORKERS = 4


def open_queue() -> Queue:
    return Queue("rate", connection=Redis.from_url(os.environ["REDIS_URL"]))


def work() -> None:
    queue = open_queue()
    SimpleWorker([queue], connection=queue.connection).work(logging_level="ERROR")


def main() -> None:
    workers = [Process(target=work) for _ in range(WORKERS)]
    for worker in workers:
        worker.start()
    queue, began, jobs = open_queue(), time.perf_counter(), int(os.environ["JOBS"])
    enqueued = [queue.enqueue(len, "x" * 400) for _ in range(jobs)]
    for job in enqueued[-WORKERS:]:
        while not job.is_finished:
            time.sleep(0.005)
    print(jobs / (time.perf_counter() - began), flush=True)
    for worker in workers:
        worker.terminate()


main()
