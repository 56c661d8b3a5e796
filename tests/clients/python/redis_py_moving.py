"""redis-py without retries, which knows one proxy and is told of another before that stops: see ../README.md."""

import sys
from select import select

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

AFTERWARDS = 20
"""The number of writes after stdin is closed."""


def main() -> None:
    """Counts until stdin is closed, and fails on any error."""
    client = redis.Redis(sys.argv[1], protocol=3, socket_timeout=30, retry=Retry(NoBackoff(), 0))
    count = client.incr("moving")
    print("ready", flush=True)
    left = AFTERWARDS
    while left:
        count += 1
        if client.incr("moving") != count:
            sys.exit(f"increment {count} was lost or repeated")
        left -= bool(select([sys.stdin], [], [], 0.005)[0])
    print(f"acknowledged={count}")


if __name__ == "__main__":
    main()
