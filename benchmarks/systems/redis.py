"""Benchmark adapter for Redis, with redis-py. A single server, without replicas, syncs its log before it responds."""

import contextlib
import importlib.util
import shutil
from collections.abc import AsyncIterator, Callable
from typing import Any

from benchmarks.processes import Process
from benchmarks.systems import Client, Served

#: Seconds after which a Redis lock expires. This is longer than any measurement.
LOCK_SECONDS = 600
#: Enough for one connection per concurrent caller.
CONNECTIONS = 1000


class RedisClient(Client):
    def __init__(self, address: str, at: str, timeout: float) -> None:
        import redis

        host, port = address.split(":")
        self._at = at
        self._url = f"redis://{address}"
        self._redis = redis.Redis(host, int(port), socket_timeout=timeout, max_connections=CONNECTIONS)
        self._lost = redis.ConnectionError
        self._pipeline = self._redis.pipeline(transaction=False)

    def put(self, key: str, value: bytes) -> object:
        return self._redis.set(key, value)

    def put_async(self, key: str, value: bytes) -> Callable[[], object]:
        """Queue a write. Waiting for any queued write sends them all in one pipeline. Not thread-safe."""
        pipeline = self._pipeline
        pipeline.set(key, value)

        def wait() -> None:
            if pipeline is self._pipeline:
                self._pipeline = self._redis.pipeline(transaction=False)
                pipeline.execute()

        return wait

    def read(self, key: str) -> object:
        return self._redis.get(key)

    def lock(self, name: str) -> contextlib.AbstractContextManager[object]:
        lock: contextlib.AbstractContextManager[object] = self._redis.lock(name, timeout=LOCK_SECONDS)
        return lock

    @contextlib.asynccontextmanager
    async def async_locks(self, names: list[str]) -> AsyncIterator[list[Any]]:
        import redis.asyncio

        async with redis.asyncio.from_url(self._url) as client:
            yield [client.lock(name, timeout=LOCK_SECONDS) for name in names]

    def leader(self) -> str | None:
        try:
            return self._at if self._redis.ping() else None
        except self._lost:
            return None


def connect(settings: dict[str, Any], at: str) -> Client:
    return RedisClient(settings["addresses"][at], at, settings["patience"])


class Redis(Served):
    name, module, lane = "Redis", "redis", "D"
    note = "one server, no second copy; appendfsync always; redis-py"
    members = ("a",)
    #: Whether the server writes a log, and syncs it before each response.
    durable = True

    @classmethod
    def missing(cls) -> str:
        if not shutil.which("redis-server"):
            return "apt-get install redis-server"
        return "" if importlib.util.find_spec("redis") else "pip install redis"

    def script(self) -> str:
        url = f"redis://{self.addresses['a']}"
        return f"import redis\nwith redis.Redis.from_url({url!r}) as here, here.lock('script'): pass"

    def launch(self, member: str) -> Process:
        directory = self.directory / member
        directory.mkdir(exist_ok=True)
        host, port = self.addresses[member].split(":")
        options = {
            **{"bind": host, "port": port, "dir": str(directory), "save": ""},
            **{"appendonly": "yes" if self.durable else "no", "appendfsync": "always"},
        }
        if self.terms.whole_log:
            options["auto-aof-rewrite-percentage"] = "0"
        words = [word for name, value in options.items() for word in (f"--{name}", value)]
        return Process(["redis-server", *words], self.directory / f"{member}.log")


class RedisWithoutSyncs(Redis):
    name, lane = "Redis, no log", "M"
    note = "one server, no second copy; appendonly no; redis-py"
    durable = False
