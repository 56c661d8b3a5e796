"""dramatiq: plain messages, results that are waited for, retries and delays."""

from collections.abc import AsyncGenerator
from itertools import count

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import CurrentMessage
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from runs import REDIS_URL, ran

WORKERS = ["dramatiq dramatiq_jobs --processes 1 --threads 4"] * 2
EXPECTED = "$^"
RESULT_WITHIN_MS = 30_000
# The socket timeout must be longer than the wait for a result.
RESULTS_URL = f"{REDIS_URL}?socket_timeout=60"

broker = RedisBroker(url=REDIS_URL)
broker.add_middleware(Results(backend=RedisBackend(url=RESULTS_URL)))
broker.add_middleware(CurrentMessage())
dramatiq.set_broker(broker)


@dramatiq.actor
def record(job: str) -> None:
    ran(job)


@dramatiq.actor(store_results=True)
def answer(job: str) -> str:
    ran(job)
    return job


@dramatiq.actor
def fail_once(job: str) -> None:
    ran(job)
    message = CurrentMessage.get_current_message()
    if not message.options.get("retries"):
        raise dramatiq.errors.Retry(delay=100)


async def enqueue() -> AsyncGenerator[dict[str, int], None]:
    for number in count():
        job = f"{number}"
        jobs = {job: 1}
        match number % 4:
            case 0:
                record.send(job)
            case 1:
                result = answer.send(job).get_result(
                    block=True, timeout=RESULT_WITHIN_MS
                )
                assert result == job, result
            case 2:
                fail_once.send(job)
                jobs = {job: 2}
            case 3:
                record.send_with_options(args=(job,), delay=1000)
        yield jobs
