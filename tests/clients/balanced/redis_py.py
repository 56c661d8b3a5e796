"""redis-py with its defaults, under which it asks for MOVING: see ../README.md."""

import sys
import time
from contextlib import suppress

import redis

client = redis.Redis(sys.argv[1])
while True:
    with suppress(redis.ConnectionError, redis.TimeoutError):
        print(client.mset({"a": 1, "b": 2}), flush=True)
    time.sleep(0.01)
