"""Celery: plain tasks, chords, retries, priorities and countdowns."""

from collections.abc import AsyncGenerator
from itertools import count
from runpy import run_path

from celery import Celery, chord

from runs import REDIS_URL, SENTINEL_SETTINGS, ran

app = Celery("jobs", broker=REDIS_URL, backend=REDIS_URL)
app.conf.broker_transport_options = {"queue_order_strategy": "priority"}
if SENTINEL_SETTINGS:
    settings = run_path(SENTINEL_SETTINGS)
    app.conf.update({name: settings[name] for name in settings if name[0].islower()})

WORKERS = [
    f"celery -A celery_jobs worker -n {name}@%h --concurrency 2 --loglevel INFO"
    for name in ("one", "two")
]
EXPECTED = "SecurityWarning|_warn_or_raise_security_error"


@app.task
def record(job: str) -> str:
    ran(job)
    return job


@app.task
def collect(jobs: list[str], job: str) -> list[str]:
    ran(job)
    return jobs


@app.task(bind=True)
def fail_once(self, job: str) -> None:
    ran(job)
    if self.request.retries == 0:
        raise self.retry(countdown=0)


async def enqueue() -> AsyncGenerator[dict[str, int], None]:
    for number in count():
        job = f"{number}"
        jobs = {job: 1}
        match number % 5:
            case 0:
                record.delay(job)
            case 1:
                parts = [f"{job}:{part}" for part in range(3)]
                chord(record.s(part) for part in parts)(collect.s(job))
                jobs = dict.fromkeys([job, *parts], 1)
            case 2:
                fail_once.delay(job)
                jobs = {job: 2}
            case 3:
                record.apply_async([job], priority=number % 10)
            case 4:
                record.apply_async([job], countdown=1)
        yield jobs
