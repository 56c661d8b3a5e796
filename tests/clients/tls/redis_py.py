"""Writes and reads keys with redis-py over TLS.

Usage: redis_py.py CERTIFICATE_DIRECTORY CLUSTER_HOST:PORT PLAIN_HOST:PORT
"""

import ssl
import sys

import redis

directory, cluster, plain = sys.argv[1:]
tls = {
    "ssl_ca_certs": f"{directory}/ca.crt",
    "ssl_certfile": f"{directory}/alice.crt",
    "ssl_keyfile": f"{directory}/alice.key",
}
keys = [f"python:{number}" for number in range(30)]

client = redis.RedisCluster.from_url(f"rediss://{cluster}", **tls)
for key in keys:
    client.set(key, key)
assert len({client.get_node_from_key(key).port for key in keys}) == 3

single = redis.Redis.from_url(f"rediss://{plain}", **tls)
assert single.mget(keys) == [key.encode() for key in keys]

old = ssl.create_default_context(cafile=tls["ssl_ca_certs"])
old.load_cert_chain(tls["ssl_certfile"], tls["ssl_keyfile"])
old.maximum_version = ssl.TLSVersion.TLSv1_2
host, port = plain.rsplit(":", 1)
with old.wrap_socket(ssl.create_connection((host, int(port))), server_hostname=host) as stream:
    stream.sendall(b"PING\r\n")
    assert (stream.version(), stream.recv(7)) == ("TLSv1.2", b"+PONG\r\n")
print("done")
