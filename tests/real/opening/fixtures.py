"""Fixtures for a machine's data directory, for handles that are stopped after the test, and for each deployment."""

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
import coord.aio
from coord._entry_points.opening import Opened
from support.etcd_servers import Etcd
from support.ports import free_addresses
from support.slow import slow

#: Small log segments, because a takeover reads the whole newest segment. Sessions outlast any test, so a busy machine
#: expires none, and code that waits for an expiry fails the test.
SMALL = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=60.0)


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory with a short path, because the path of a Unix socket is limited to about 100 bytes."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield Path(path)


Opener = Callable[..., Opened]


@pytest.fixture
def opened(directory: Path) -> Iterator[Opener]:
    """Return a function that calls `coord.open` on `directory / "data"`. Each handle stands for one process of a
    machine, because the directory lock treats two handles like two processes."""
    made: list[Opened] = []

    def make(name: str | None = None, **arguments: Any) -> Opened:
        settings = {"data_dir": directory / "data", "options": SMALL, "registry": None, "timeout": 60.0, **arguments}
        one = coord.open(name, **settings)
        assert isinstance(one, Opened)
        made.append(one)
        return one

    yield make
    for one in reversed(made):
        one.stop()


SECRET = "17" * 32


def start_member(address):
    return coord.Node("a", bind=address, group="orders", keys=coord.Keys(SECRET), registry=None)


@pytest.fixture(params=["open", "client", *slow("etcd")])
def deployment(request):
    """The variables of a deployment, whose servers are running."""
    if request.param == "open":
        yield {"COORD_DATA_DIR": "shared"}
    elif request.param == "client":
        with start_member(address := next(free_addresses())):
            yield {"COORD_ENDPOINTS": address, "COORD_GROUP": "orders", "COORD_SECRET": SECRET}
    elif request.param == "postgres":
        yield {"COORD_ENDPOINTS": f"postgresql://app@127.0.0.1:{request.getfixturevalue('postgres').port}/one"}
    else:
        with Etcd(1, "--unsafe-no-fsync", "--bcrypt-cost=4") as etcd:
            etcd.call("auth/user/add", name="root", password="hunter2")
            etcd.call("auth/role/add", name="root")
            etcd.call("auth/user/grant", user="root", role="root")
            etcd.call("auth/enable")
            yield {"COORD_ENDPOINTS": etcd.address.replace("://", "://root:hunter2@")}
