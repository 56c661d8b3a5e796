"""Starts the servers of a benchmark and talks to them. Every server is killed when its `Bench` ends."""

import argparse
import contextlib
import io
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

LOOPBACK = "127.0.0.1"
TIMEOUT_S = 60

Address = tuple[str, int]
Word = str | bytes | int


class ReplyError(Exception):
    """An error reply of a server."""


def encode(*words: Word) -> bytes:
    """Returns a command in RESP."""
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


class Client:
    """A blocking connection, for commands whose replies are not arrays."""

    def __init__(self, address: Address) -> None:
        self.socket = socket.create_connection(address, TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = io.BufferedReader(socket.SocketIO(self.socket, "rb"), 1 << 16)

    def close(self) -> None:
        self.replies.close()
        self.socket.close()

    def read(self) -> bytes | None:
        """Returns the next reply without its type, or None for a null reply."""
        line = self.replies.readline()
        if line == b"$-1\r\n":
            return None
        if line.startswith(b"$"):
            return self.replies.read(int(line[1:]) + 2)[:-2]
        if line.startswith(b"-"):
            raise ReplyError(line[1:].decode().strip())
        if not line:
            raise ConnectionError("the server has closed the connection")
        return line[1:-2]

    def run(self, *words: Word) -> str:
        self.socket.sendall(encode(*words))
        return (self.read() or b"").decode()

    def info(self, section: str, field: str) -> str:
        lines = self.run("INFO", section).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)[field]


@dataclass(frozen=True)
class Server:
    address: Address
    process: subprocess.Popen[bytes]
    data: Path
    log: Path

    def cpu_s(self) -> float:
        """Returns the CPU time of the process, including that of its ended threads."""
        # This is Linux's id of the CPU clock of a process.
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def wait_for(self, command: str, expected: str) -> None:
        """Repeats the command until its reply contains `expected`. Exits with the server's log if it never does."""
        deadline, reply = time.monotonic() + TIMEOUT_S, ""
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                with contextlib.closing(Client(self.address)) as client:
                    reply = client.run(*command.split())
            except (OSError, ReplyError) as error:
                reply = str(error)
            else:
                if expected in reply:
                    return
            time.sleep(0.1)
        sys.exit(f"{self.log.read_text()[-4000:]}\n{self.data.name} is not ready; {command} gives: {reply}")


@dataclass(frozen=True)
class Bench:
    """The programs that are compared, and the directory for their data."""

    miraft: str
    redis: str
    directory: Path
    stack: contextlib.ExitStack

    def start(self, address: Address, command: Sequence[Word], variables: dict[str, str] | None = None) -> Server:
        """Starts a server in an empty directory of its own, without waiting for it."""
        data = self.directory / f"{address[0]}-{address[1]}"
        data.mkdir()
        log = data.with_name(f"{data.name}.log")
        words = [str(word) for word in command]
        with log.open("wb") as output:
            process = subprocess.Popen(words, cwd=data, env=variables, stdout=output, stderr=output)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return Server(address, process, data, log)

    def start_redis(self, *flags: Word) -> Server:
        port = free_port()
        server = self.start((LOOPBACK, port), [self.redis, "--bind", LOOPBACK, "--port", port, "--save", "", *flags])
        server.wait_for("PING", "PONG")
        return server

    def connect(self, server: Server) -> Client:
        return self.stack.enter_context(contextlib.closing(Client(server.address)))


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting until {description}")
        time.sleep(0.05)


def free_port() -> int:
    with socket.create_server((LOOPBACK, 0)) as listener:
        return int(listener.getsockname()[1])


def optimised_programs(directory: str) -> Path:
    """Parses the option --bin. Ends this process if the program in that directory is missing or not optimised."""
    miraft = Path(directory).absolute() / "miraft"
    if not miraft.is_file():
        sys.exit(f"{miraft} does not exist; use ./run bench, which builds it")
    if b"quick" in subprocess.check_output([miraft, "--version"]):
        sys.exit(f"{miraft} is a quick build, whose speed means nothing; use ./run bench, which optimises it")
    return miraft.parent


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    """Returns a parser with the options that `open_bench` and `redis_name` read."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=optimised_programs, required=True, help="directory of the built binaries")
    parser.add_argument("--redis", type=Path, required=True, help="path of redis-server")
    parser.add_argument("--dir", type=Path, help="directory on the disk to measure; default: the temporary directory")
    return parser


@contextlib.contextmanager
def open_bench(args: argparse.Namespace) -> Iterator[Bench]:
    # Without a handler, SIGTERM would leave the servers running.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="miraft-bench-", dir=args.dir))
        yield Bench(str(args.bin.absolute() / "miraft"), str(args.redis.absolute()), Path(directory), stack)


def redis_name(args: argparse.Namespace) -> str:
    """Returns the name and version of the other server, such as "Redis 8.8.0"."""
    name, _, version, *_ = subprocess.check_output([args.redis.absolute(), "--version"], text=True).split()
    return f"{name} {version.removeprefix('v=')}"


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def print_header(*cells: str) -> None:
    print_row(*cells)
    print("|---" * len(cells) + "|", flush=True)
