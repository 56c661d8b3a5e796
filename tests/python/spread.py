"""Checks that a running cluster client of redis-py finds all keys after `grow --spread`.

Its argument is one of three servers. It prints a line once it has used the one master, and the test then spreads.
"""

import sys
import time

import redis

TIMEOUT_S = 60
KEYS = {b"key:%d" % number for number in range(100)}


def main() -> None:
    client = redis.RedisCluster(sys.argv[1], 6379)
    for key in KEYS:
        client.set(key, "value")
    if len(client.get_primaries()) != 1:
        sys.exit("the cluster does not begin with one master")
    print("ready", flush=True)
    deadline = time.monotonic() + TIMEOUT_S
    while len(client.get_primaries()) != 3 or set(client.scan_iter(count=1000)) != KEYS:
        if time.monotonic() > deadline:
            sys.exit(f"the client has not reloaded the slots, and knows {client.get_primaries()}")
        for key in KEYS:
            client.get(key)


if __name__ == "__main__":
    main()
