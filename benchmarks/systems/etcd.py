"""Benchmark adapter for etcd, with Debian's server package and a gRPC client.

The client encodes the few messages that it needs by hand. The published Python clients either require an outdated
protobuf version or use the slower JSON gateway, which would put etcd at a disadvantage.
"""

import contextlib
import importlib.util
import queue
import shutil
import threading
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from benchmarks.processes import Ports, Process
from benchmarks.systems import Client, Served, Terms

#: Seconds that a lock outlives its holder; longer than any measurement.
LEASE_SECONDS = 600
#: A snapshot threshold so high that the log is never compacted during a run.
WHOLE_LOG = 1 << 30
#: The timeout in seconds for setup, lock and admin requests.
ASK_SECONDS = 10.0

# ---------------------------------------------------------------------------------------------------------------------
# A minimal Protocol Buffers codec, for integer and bytes fields only.

Field = int | bytes


def encode(fields: dict[int, Field]) -> bytes:
    parts = []
    for number, value in fields.items():
        if isinstance(value, int):
            parts += [_varint(number << 3), _varint(value)]
        else:
            parts += [_varint(number << 3 | 2), _varint(len(value)), value]
    return b"".join(parts)


def _varint(value: int) -> bytes:
    found = bytearray()
    while value > 0x7F:
        found.append(value & 0x7F | 0x80)
        value >>= 7
    found.append(value)
    return bytes(found)


def decode(message: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the number and value of each field."""
    place = 0

    def varint() -> int:
        nonlocal place
        value = shift = 0
        while True:
            byte = message[place]
            place += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7

    while place < len(message):
        key = varint()
        value = varint()
        if key & 7 == 2:
            yield key >> 3, message[place : place + value]
            place += value
        else:
            yield key >> 3, value


# ---------------------------------------------------------------------------------------------------------------------


class EtcdClient(Client):
    def __init__(self, addresses: dict[str, str], at: str, timeout: float) -> None:
        import grpc

        self._address = addresses[at]
        self._timeout = timeout
        # Reconnect quickly after a server restart. By default, gRPC waits a second before it retries.
        waits = ("initial_reconnect_backoff_ms", "min_reconnect_backoff_ms", "max_reconnect_backoff_ms")
        channel = grpc.insecure_channel(self._address, [(f"grpc.{name}", 100) for name in waits])
        self._failure = grpc.RpcError
        self._put = channel.unary_unary("/etcdserverpb.KV/Put")
        self._range = channel.unary_unary("/etcdserverpb.KV/Range")
        self._grant = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
        self._lock = channel.unary_unary("/v3lockpb.Lock/Lock")
        self._unlock = channel.unary_unary("/v3lockpb.Lock/Unlock")
        self._watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
        self._status = channel.unary_unary("/etcdserverpb.Maintenance/Status")
        self._move = channel.unary_unary("/etcdserverpb.Maintenance/MoveLeader")
        self._members = channel.unary_unary("/etcdserverpb.Cluster/MemberList")

    def put(self, key: str, value: bytes) -> object:
        return self._put(encode({1: key.encode(), 2: value}), timeout=self._timeout)

    def put_async(self, key: str, value: bytes) -> Callable[[], object]:
        answer: Callable[[], object] = self._put.future(
            encode({1: key.encode(), 2: value}), timeout=self._timeout
        ).result
        return answer

    def read(self, key: str) -> object:
        return self._range(encode({1: key.encode()}), timeout=self._timeout)

    def read_local(self, key: str) -> object:
        return self._range(encode({1: key.encode(), 7: 1}), timeout=self._timeout)

    def lock(self, name: str) -> contextlib.AbstractContextManager[object]:
        lease = dict(decode(self._grant(encode({1: LEASE_SECONDS}), timeout=ASK_SECONDS)))[2]
        return _Lock(self._lock, self._unlock, encode({1: name.encode(), 2: lease}))

    def watch(self, key: str, callback: Callable[[bytes], object]) -> Callable[[], object]:
        requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        requests.put(encode({1: encode({1: key.encode()})}))
        answers = self._watch(iter(requests.get, None))
        next(answers)  # The first response confirms that the watch is active.

        def listen() -> None:
            with contextlib.suppress(self._failure):
                for answer in answers:
                    for number, event in decode(answer):
                        if number == 11:
                            callback(dict(decode(dict(decode(event))[2]))[5])

        threading.Thread(target=listen, daemon=True).start()
        return lambda: requests.put(None)

    def leader(self) -> str | None:
        try:
            leader = dict(decode(self._status(b"", timeout=1.0))).get(4)
            return self._ids().get(leader) if leader else None
        except self._failure:
            return None

    def _ids(self) -> dict[int, str]:
        members = [dict(decode(member)) for number, member in decode(self._members(b"", timeout=1.0)) if number == 2]
        return {member[1]: member[2].decode() for member in members if 2 in member}

    def hand_over(self) -> None:
        leader = self.leader()
        target = next(number for number, name in self._ids().items() if name != leader)
        self._move(encode({1: target}), timeout=ASK_SECONDS)

    def syncs(self) -> int:
        with urllib.request.urlopen(f"http://{self._address}/metrics", timeout=ASK_SECONDS) as page:
            lines = page.read().decode().splitlines()
        names = ("etcd_disk_wal_fsync_duration_seconds_count ", "etcd_disk_backend_commit_duration_seconds_count ")
        return sum(int(line.split()[1]) for line in lines if line.startswith(names))


class _Lock:
    def __init__(self, lock: Callable[..., bytes], unlock: Callable[..., bytes], request: bytes) -> None:
        self._lock, self._unlock, self._request = lock, unlock, request

    def __enter__(self) -> None:
        self._key = dict(decode(self._lock(self._request, timeout=ASK_SECONDS)))[2]

    def __exit__(self, *_: object) -> None:
        self._unlock(encode({1: self._key}), timeout=ASK_SECONDS)


def connect(settings: dict[str, Any], at: str) -> Client:
    return EtcdClient(settings["addresses"], at, settings["patience"])


class Etcd(Served):
    name, module, lane = "etcd", "etcd", "D"
    note = "Python client over gRPC"

    def __init__(self, directory: Path, ports: Ports, terms: Terms) -> None:
        super().__init__(directory, ports, terms)
        self._host = "https://127.0.0.1" if terms.encrypted else "http://127.0.0.1"
        self._peers = {member: f"{self._host}:{port}" for member, port in self.advertised_ports.items()}

    @classmethod
    def missing(cls) -> str:
        if not shutil.which("etcd"):
            return "apt-get install etcd-server"
        return "" if importlib.util.find_spec("grpc") else "pip install grpcio"

    def launch(self, member: str) -> Process:
        options = {
            "name": member,
            "data-dir": str(self.directory / member),
            "listen-client-urls": f"http://{self.addresses[member]}",
            "advertise-client-urls": f"http://{self.addresses[member]}",
            "listen-peer-urls": f"{self._host}:{self.listen_ports[member]}",
            "peer-auto-tls": str(self.terms.encrypted).lower(),
            "initial-advertise-peer-urls": self._peers[member],
            "initial-cluster": ",".join(f"{name}={url}" for name, url in self._peers.items()),
            "log-level": "error",
            "snapshot-count": str(WHOLE_LOG if self.terms.whole_log else 100_000),
        }
        return Process(
            ["etcd", *(f"--{key}={value}" for key, value in options.items())], self.directory / f"{member}.log"
        )
