"""arq: plain jobs, results that are waited for, retries and deferred jobs."""

from collections.abc import AsyncGenerator
from itertools import count
from typing import Any

from arq import ArqRedis, Retry, create_pool
from arq.connections import RedisSettings
from arq.jobs import Job

from runs import REDIS_URL, ran

WORKERS = ["arq arq_jobs.WorkerSettings"] * 2
EXPECTED = "Traceback|CancelledError"
"""SIGTERM would cancel a worker's write of the result of its last job."""
RESULT_WITHIN_S = 30


async def record(ctx: dict[str, Any], job: str) -> str:
    ran(job)
    return job


async def fail_once(ctx: dict[str, Any], job: str) -> None:
    ran(job)
    if ctx["job_try"] == 1:
        raise Retry


class WorkerSettings:
    functions = (record, fail_once)
    redis_settings = RedisSettings.from_dsn(REDIS_URL)


async def enqueue_job(pool: ArqRedis, function: str, job: str, **options: Any) -> Job:
    """Enqueues a job.

    arq watches a key while it does so. When the leader dies just then, it finds its transaction refused, and answers
    None as for a job that is there already.
    """
    while not (enqueued := await pool.enqueue_job(function, job, **options)):
        pass
    return enqueued


async def enqueue() -> AsyncGenerator[dict[str, int], None]:
    pool = await create_pool(WorkerSettings.redis_settings)
    for number in count():
        job = f"{number}"
        jobs = {job: 1}
        match number % 4:
            case 0:
                await enqueue_job(pool, "record", job)
            case 1:
                enqueued = await enqueue_job(pool, "record", job)
                result = await enqueued.result(timeout=RESULT_WITHIN_S)
                assert result == job, result
            case 2:
                await enqueue_job(pool, "fail_once", job)
                jobs = {job: 2}
            case 3:
                await enqueue_job(pool, "record", job, _defer_by=1)
        yield jobs
