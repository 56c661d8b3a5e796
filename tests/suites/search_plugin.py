"""A pytest plugin that ties the tests of redis-py or redisvl to one cluster, and reports to `search_suite.py`.

REDIS_URL names the cluster, and SUITE_EVENTS the file that gets one JSON array for each event: kind, test, text.
The tests can reach no other address and start no program. It changes none of their assertions.
"""

import json
import os
import sys
import types
from typing import Any
from urllib.parse import urlsplit

CLUSTER = urlsplit(os.environ["REDIS_URL"])
EVENTS = os.environ["SUITE_EVENTS"]
# The markers and fixtures of redisvl's tests that need a model, a service or a Redis Cluster in Docker.
EXCLUDED_MARKERS = {"requires_api_keys", "requires_cluster", "requires_hf"}
EXCLUDED_FIXTURES = {"hf_vectorizer", "hf_vectorizer_float16", "hf_vectorizer_with_model", "redis_cluster_container"}

# The package that some tests without those markers ask for, in order to load a model.
MODEL_LIBRARY = "sentence-transformers"


class Compose:
    """A stand-in for the class DockerCompose of testcontainers, which names the cluster and starts nothing."""

    def __init__(self, **_: object) -> None:
        pass

    def start(self) -> None:
        pass

    def stop(self) -> None:
        pass

    def get_service_host_and_port(self, *_: object) -> tuple[str | None, int | None]:
        return CLUSTER.hostname, CLUSTER.port


def confine(event: str, arguments: tuple[Any, ...]) -> None:
    """Refuses other addresses and programs before the system call. Some tests expect a made-up address to be dead."""
    if event == "socket.connect" and arguments[1] != (CLUSTER.hostname, CLUSTER.port):
        raise ConnectionRefusedError(f"the suite may not connect to {arguments[1]}")
    if event in ("socket.getaddrinfo", "socket.gethostbyname") and arguments[0] != CLUSTER.hostname:
        raise ConnectionRefusedError(f"the suite may not look up {arguments[0]}")
    if event in ("subprocess.Popen", "os.system", "os.exec", "os.posix_spawn"):
        raise PermissionError(f"the suite may not start {arguments[0]}")


def report(kind: str, test: str, text: str = "") -> None:
    with open(EVENTS, "a") as events:
        print(json.dumps([kind, test, text]), file=events)


def pytest_collection_modifyitems(items: list[Any]) -> None:
    def is_excluded(item: Any) -> bool:
        markers = {marker.name for marker in item.iter_markers()}
        return bool(markers & EXCLUDED_MARKERS or EXCLUDED_FIXTURES.intersection(item.fixturenames))

    items[:] = [item for item in items if not is_excluded(item)]


def pytest_runtest_makereport(item: Any, call: Any) -> None:
    if call.excinfo is None:
        if call.when == "call":
            report("passed", item.nodeid)
    elif item.get_closest_marker("xfail"):
        report("skipped", item.nodeid, "the library expects a failure")
    elif call.excinfo.typename in ("Skipped", "XFailed"):
        report("skipped", item.nodeid, str(call.excinfo.value))
    elif call.excinfo.errisinstance(ImportError) and MODEL_LIBRARY in str(call.excinfo.value):
        report("skipped", item.nodeid, "a model is needed")
    else:
        report("failed", item.nodeid, f"{call.excinfo.typename}: {call.excinfo.value}")


compose = types.ModuleType("testcontainers.compose")
vars(compose)["DockerCompose"] = Compose
sys.modules.update({"testcontainers": types.ModuleType("testcontainers"), compose.__name__: compose})
sys.addaudithook(confine)
