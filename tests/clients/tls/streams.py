"""Checks that no reply stays in a TLS stream's buffer, and that connections end properly.

Usage: streams.py CERTIFICATE_DIRECTORY HOST:PORT, with the address of a plain listener that accepts TLS.
"""

import os
import socket
import ssl
import sys
import time

directory, address = sys.argv[1:]
host, port = address.rsplit(":", 1)
context = ssl.create_default_context(cafile=f"{directory}/ca.crt")
context.load_cert_chain(f"{directory}/alice.crt", f"{directory}/alice.key")
context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF
PATIENCE = 60


def bulk(value):
    return b"$%d\r\n%s\r\n" % (len(value), value)


def command(*words):
    return b"*%d\r\n" % len(words) + b"".join(bulk(w if isinstance(w, bytes) else str(w).encode()) for w in words)


class Client:
    def __init__(self):
        raw = socket.socket()
        # A small window keeps the proxy's socket full.
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        raw.settimeout(PATIENCE)
        raw.connect((host, int(port)))
        # An end without close_notify raises an exception.
        self.socket = context.wrap_socket(raw, server_hostname=host, suppress_ragged_eofs=False)
        self.reader = self.socket.makefile("rb")

    def send(self, *commands):
        self.socket.sendall(b"".join(commands))

    def expect(self, expected):
        received = self.reader.read(len(expected))
        assert received == expected, (len(received), received[:80], len(expected), expected[:80])

    def ask(self, *words):
        self.send(command(*words))
        line = self.reader.readline()
        return self.reader.read(int(line[1:]) + 2)[:-2] if line.startswith(b"$") else line.strip()

    def expect_close_notify(self):
        assert self.reader.read(1) == b""


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


admin = Client()
LARGE = os.urandom(1 << 20)
assert admin.ask("SET", "large", LARGE) == b"+OK"


def unsent_bytes(client_id):
    return int(admin.ask("CLIENT", "LIST", "ID", client_id).split(b" omem=")[1].split()[0])


def replies_around_the_sizes_of_records_and_buffers():
    for size in [0, 1, 4096, 16384 - 10, 16384, 65536 - 10, 65536, 65537, 300_000]:
        assert admin.ask("SET", "sized", LARGE[:size]) == b"+OK"
        assert admin.ask("GET", "sized") == LARGE[:size]


def a_slow_reader_gets_every_byte(*last):
    client = Client()
    client_id = client.ask("CLIENT", "ID")[1:]
    client.send(command("GET", "large") * 12, *last)
    until(lambda: unsent_bytes(client_id) > 0)
    client.expect(bulk(LARGE) * 12)
    return client


def quit_ends_with_close_notify_after_all_replies():
    client = a_slow_reader_gets_every_byte(command("QUIT"))
    client.expect(b"+OK\r\n")
    client.expect_close_notify()


def a_pipeline_deeper_than_the_limit_is_answered():
    client = Client()
    client.send(command("INCR", "counter") * 10_000)
    client.expect(b"".join(b":%d\r\n" % n for n in range(1, 10_001)))


def commands_behind_a_blocked_one_run_afterwards():
    client = Client()
    client.send(command("BLPOP", "queue", 0), command("ECHO", LARGE[:100_000]), command("PING"))
    until(lambda: b"blocked_clients:1" in admin.ask("INFO", "clients"))
    assert admin.ask("RPUSH", "queue", LARGE) == b":1"
    client.expect(command("queue", LARGE) + bulk(LARGE[:100_000]) + b"+PONG\r\n")


def a_blocked_client_that_leaves_is_noticed():
    client = Client()
    client.send(command("BLPOP", "queue", 0))
    until(lambda: b"blocked_clients:1" in admin.ask("INFO", "clients"))
    client.socket.shutdown(socket.SHUT_RDWR)
    until(lambda: b"blocked_clients:0" in admin.ask("INFO", "clients"))


def messages_reach_a_slow_subscriber():
    client = Client()
    client.send(command("SUBSCRIBE", "news"))
    client.expect(b"*3\r\n" + bulk(b"subscribe") + bulk(b"news") + b":1\r\n")
    messages = [LARGE] * 6 + [b"last"]
    for message in messages:
        assert admin.ask("PUBLISH", "news", message) == b":1"
    for message in messages:
        client.expect(command("message", "news", message))


def monitor_lines_arrive_and_a_kill_sends_close_notify():
    client = Client()
    client_id = client.ask("CLIENT", "ID")[1:]
    assert client.ask("MONITOR") == b"+OK"
    admin.ask("ECHO", "watched")
    assert b'"ECHO" "watched"' in client.reader.readline()
    assert admin.ask("CLIENT", "KILL", "ID", client_id) == b":1"
    client.reader.read()


def a_client_that_stops_sending_without_close_notify_gets_its_replies():
    client = Client()
    client.send(command("INCR", "parting") * 100)
    # SSLSocket.shutdown would end TLS for reading too.
    socket.socket.shutdown(client.socket, socket.SHUT_WR)
    client.expect(b"".join(b":%d\r\n" % n for n in range(1, 101)))
    client.expect_close_notify()


def close_notify_is_answered():
    client = Client()
    assert client.ask("PING") == b"+PONG"
    client.socket.unwrap()


replies_around_the_sizes_of_records_and_buffers()
a_slow_reader_gets_every_byte()
quit_ends_with_close_notify_after_all_replies()
a_pipeline_deeper_than_the_limit_is_answered()
commands_behind_a_blocked_one_run_afterwards()
a_blocked_client_that_leaves_is_noticed()
messages_reach_a_slow_subscriber()
monitor_lines_arrive_and_a_kill_sends_close_notify()
a_client_that_stops_sending_without_close_notify_gets_its_replies()
close_notify_is_answered()
print("done")
