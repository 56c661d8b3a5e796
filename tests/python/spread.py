"""Checks that clients of redis-py from before `grow --spread` get all keys or an error, and never a part.

Its argument is one of three servers. It prints a line once its clients have used the one master, and reads one once the
test has spread.
"""

import sys

import redis

TIMEOUT_S = 60
KEYS = sorted(b"key:%d" % number for number in range(100))
HOST = sys.argv[1]


def is_refused(client: redis.Redis, command: str = "DBSIZE") -> bool:
    try:
        client.execute_command(*command.split())  # type: ignore[no-untyped-call]
    except (redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError):
        return True
    return False


def main() -> None:
    pooled, reconnected, flushing, busy = (redis.RedisCluster(HOST, 6379, socket_timeout=TIMEOUT_S) for _ in range(4))
    plain = redis.Redis(HOST, 6379, socket_timeout=TIMEOUT_S)
    for key in KEYS:
        pooled.set(key, "value")
    assert len(pooled.get_primaries()) == 1, "the cluster does not begin with one master"
    assert plain.dbsize() == flushing.dbsize() == reconnected.dbsize() == len(KEYS)
    print("ready", flush=True)
    sys.stdin.readline()

    # No client on this host has read the new slots yet, so these ask one server for all keys.
    for _ in range(2):
        for client in (plain, pooled):
            assert sorted(client.scan_iter(count=10)) == sorted(client.keys()) == KEYS
            assert client.dbsize() == client.eval("return #redis.call('KEYS', '*')", 0) == len(KEYS)
    assert is_refused(redis.Redis(HOST, 6379, socket_timeout=TIMEOUT_S))

    scan = pooled.scan_iter(count=10)
    first = next(scan)
    fresh = redis.RedisCluster(HOST, 6379, socket_timeout=TIMEOUT_S)
    assert sorted([first, *scan]) == KEYS
    assert sorted(pooled.scan_iter(count=10)) == KEYS
    assert sorted(fresh.keys(target_nodes=fresh.PRIMARIES)) == KEYS

    # Another client's reading of the slots is fresh when this one comes back with the one old master.
    reconnected.disconnect_connection_pools()
    fresh.nodes_manager.initialize()
    assert reconnected.dbsize(target_nodes=reconnected.PRIMARIES) == len(KEYS)

    # The first key of another master makes this client read the slots. After MOVED it would know only that master.
    one_master = busy.get_primaries()
    for key in KEYS:
        assert busy.get(key) == b"value"
        if busy.get_primaries() != one_master:
            break
    assert len(busy.get_primaries()) == 3
    assert busy.dbsize(target_nodes=busy.PRIMARIES) == len(KEYS)

    # A plain client that starts right after a cluster client gets no part.
    for command in ("FLUSHALL", "DBSIZE", "KEYS *", "SCAN 0"):
        started = redis.RedisCluster(HOST, 6379, socket_timeout=TIMEOUT_S)
        for node in started.get_primaries():
            assert is_refused(redis.Redis(node.host, node.port, socket_timeout=TIMEOUT_S), command)
        assert started.dbsize(target_nodes=started.PRIMARIES) == len(KEYS)

    assert flushing.flushall()
    assert redis.Redis(HOST, 6380, socket_timeout=TIMEOUT_S).dbsize() == 0


if __name__ == "__main__":
    main()
