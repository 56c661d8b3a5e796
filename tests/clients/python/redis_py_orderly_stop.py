"""redis-py, a Sentinel client without retries, whose master is stopped in order: see ../README.md."""

import sys
import time
from select import select

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

AFTERWARDS = 20
"""The number of writes after stdin is closed."""


def main() -> None:
    """Counts until stdin is closed, and fails on any error but one closed connection."""
    options = {"socket_timeout": 30, "retry": Retry(NoBackoff(), 0)}
    sentinels = [(host, 26379) for host in sys.argv[1:]]
    sentinel = redis.Sentinel(sentinels, sentinel_kwargs=options)
    client = sentinel.master_for("mymaster", **options)
    count = client.incr("orderly")
    first_master = client.connection_pool.master_address
    print("ready", flush=True)
    errors: list[str] = []
    left, gap, last_success = AFTERWARDS, 0.0, time.monotonic()
    while left:
        try:
            seen = client.incr("orderly")
        except redis.ConnectionError as error:
            errors.append(str(error))
            is_closed = any(word in str(error) for word in ("closed", "reset", "pipe"))
            if len(errors) > 1 or not is_closed:
                sys.exit(f"more than a closed connection: {errors}")
            continue
        count += 1
        if seen != count:
            sys.exit(f"{count} increments were acknowledged, but {seen} applied")
        now = time.monotonic()
        gap, last_success = max(gap, now - last_success), now
        left -= bool(select([sys.stdin], [], [], 0)[0])
    if client.connection_pool.master_address == first_master:
        sys.exit(f"the master {first_master} was not stopped")
    print(f"acknowledged={count} errors={len(errors)} gap_ms={int(gap * 1000)}")


if __name__ == "__main__":
    main()
