"""Django Channels: messages to a worker, and what it tells a group that the sender is in.

The module is also the Django project of the worker: its settings and its application.
"""

import asyncio
from collections.abc import AsyncGenerator
from itertools import count

from channels.consumer import AsyncConsumer
from channels.routing import ChannelNameRouter, ProtocolTypeRouter
from channels_redis.core import RedisChannelLayer

from runs import REDIS_URL, ran

# With two workers, the channel layer may deliver a message to both, on any Redis.
WORKERS = ["django-admin runworker jobs --settings channels_jobs"]
EXPECTED = "$^"
TOLD_WITHIN_S = 30

INSTALLED_APPS = ["channels"]
ASGI_APPLICATION = "channels_jobs.application"
CHANNEL_LAYERS = {
    "default": {
        "BACKEND": "channels_redis.core.RedisChannelLayer",
        "CONFIG": {"hosts": [REDIS_URL]},
    }
}


class Jobs(AsyncConsumer):
    async def record(self, message: dict[str, str]) -> None:
        ran(message["job"])

    async def tell(self, message: dict[str, str]) -> None:
        ran(message["job"])
        await self.channel_layer.group_send(
            "told", {"type": "told", "job": message["job"]}
        )


application = ProtocolTypeRouter(
    {"channel": ChannelNameRouter({"jobs": Jobs.as_asgi()})}
)


async def enqueue() -> AsyncGenerator[dict[str, int], None]:
    layer = RedisChannelLayer(hosts=[REDIS_URL])
    channel = await layer.new_channel()
    await layer.group_add("told", channel)
    for number in count():
        job = f"{number}"
        if number % 2:
            await layer.send("jobs", {"type": "record", "job": job})
        else:
            await layer.send("jobs", {"type": "tell", "job": job})
            told = await asyncio.wait_for(layer.receive(channel), TOLD_WITHIN_S)
            assert told["job"] == job, told
        yield {job: 1}
