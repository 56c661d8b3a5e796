"""python-socketio: messages between clients of two servers, and from a process that is no server."""

import asyncio
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count

import aiohttp
import socketio
from aiohttp import web

from runs import REDIS_URL, ran, runs

SERVERS = ("one", "two")
WORKERS = [
    f"python -m aiohttp.web socketio_jobs:serve --path {name}" for name in SERVERS
]
EXPECTED = "$^"
HEARD_WITHIN_S = 5
LOST_MAX = 3
"""Messages are delivered at most once: one may be lost when a leader dies."""


def serve(_arguments: Sequence[str]) -> web.Application:
    """Runs one of the Socket.IO servers."""
    server = socketio.AsyncServer(
        client_manager=socketio.AsyncRedisManager(REDIS_URL), async_mode="aiohttp"
    )

    @server.event
    async def say(sid: str, job: str) -> None:
        await server.emit("said", job)

    app = web.Application()
    server.attach(app)
    return app


async def listens(server: str) -> bool:
    """Returns true if the server accepts connections; its socket file appears a moment earlier."""
    try:
        _reader, writer = await asyncio.open_unix_connection(server)
    except (FileNotFoundError, ConnectionRefusedError):
        return False
    writer.close()
    return True


@asynccontextmanager
async def client(server: str) -> AsyncGenerator[socketio.AsyncClient, None]:
    """A client of one server, which records what it hears."""
    while not await listens(server):
        await asyncio.sleep(0.02)
    async with aiohttp.ClientSession(
        connector=aiohttp.UnixConnector(server)
    ) as session:
        client = socketio.AsyncClient(reconnection=False, http_session=session)
        client.on("said", lambda job: ran(f"{job}:{server}"))
        await client.connect("http://localhost")
        yield client
        await client.disconnect()


async def heard(job: str) -> dict[str, int]:
    """Waits until the clients of both servers have received the message, or it is considered lost."""
    names = {f"{job}:{server}" for server in SERVERS}
    deadline = time.monotonic() + HEARD_WITHIN_S
    while not names <= runs().keys() and time.monotonic() < deadline:
        await asyncio.sleep(0.02)
    return dict.fromkeys(names & runs().keys(), 1)


async def enqueue() -> AsyncGenerator[dict[str, int], None]:
    outsider = socketio.RedisManager(REDIS_URL, write_only=True)
    lost = 0
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(client(server)) for server in SERVERS
        ]
        for number in count():
            job = f"{number}"
            match number % 3:
                case 2:
                    await asyncio.to_thread(outsider.emit, "said", job)
                case speaker:
                    await clients[speaker].emit("say", job)
            said = await heard(job)
            lost += len(said) < len(SERVERS)
            assert lost <= LOST_MAX, f"{lost} messages were lost"
            yield said
