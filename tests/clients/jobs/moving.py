"""Enqueues rq jobs at whichever of two servers takes writes, until stdin is closed, and prints their number.

moving.py URL URL
"""

import sys
import time
from itertools import cycle
from select import select
from types import FrameType

from redis import Redis
from redis.exceptions import ResponseError
from rq import Queue, SimpleWorker
from rq.exceptions import StopRequested


class Worker(SimpleWorker):
    """Ends on SIGTERM only between two jobs. rq's own worker drops a job that it has taken and not yet begun."""

    is_stopping = False

    def request_stop(self, signum: int, frame: FrameType | None) -> None:
        """Notes the signal."""
        self.is_stopping = True

    def check_for_suspension(self, burst: bool) -> None:
        """Ends the worker if a signal has come. rq calls this before it takes a job."""
        if self.is_stopping:
            raise StopRequested


def main() -> None:
    """Runs the producer."""
    queues = cycle(Queue(connection=Redis.from_url(url)) for url in sys.argv[1:])
    queue, jobs = next(queues), 0
    while not select([sys.stdin], [], [], 0.02)[0]:
        try:
            queue.enqueue("runs.ran", str(jobs))
        except ResponseError as error:
            if "read only" not in str(error):
                raise
            queue = next(queues)
            time.sleep(0.01)
            continue
        jobs += 1
        if jobs == 1:
            print("ready", flush=True)
    print(jobs)


if __name__ == "__main__":
    main()
