"""Adds JOBS jobs of 400 bytes to the server at REDIS_URL while a worker runs them, and prints the jobs per second."""

import asyncio
import os
import time

from bullmq import Job, Queue, Worker

CONCURRENCY = 10


async def main() -> None:
    options, jobs = {"connection": os.environ["REDIS_URL"]}, int(os.environ["JOBS"])
    done = asyncio.Semaphore(0)

    async def process(job: Job, token: str) -> None:
        pass

    async def produce() -> None:
        for _ in range(jobs // CONCURRENCY):
            await queue.add("mail", {"text": "x" * 400}, {"removeOnComplete": 1000})

    queue, worker = Queue("rate", options), Worker("rate", process, {**options, "concurrency": CONCURRENCY})
    worker.on("completed", lambda *_: done.release())
    began = time.perf_counter()
    await asyncio.gather(*(produce() for _ in range(CONCURRENCY)))
    for _ in range(jobs):
        await done.acquire()
    print(jobs / (time.perf_counter() - began), flush=True)
    # A worker takes seconds to close.
    os._exit(0)


asyncio.run(main())
