"""The standalone client of Valkey GLIDE, which asks the server for its role: see ../README.md."""

import sys
import time
from contextlib import suppress

from glide_sync import GlideClient, GlideClientConfiguration, Logger, LogLevel, NodeAddress, RequestError

Logger.init(LogLevel.OFF)
client = GlideClient.create(GlideClientConfiguration([NodeAddress(sys.argv[1])], request_timeout=5000))
while True:
    with suppress(RequestError):
        print(client.mset({"a": "1", "b": "2"}), flush=True)
    time.sleep(0.01)
