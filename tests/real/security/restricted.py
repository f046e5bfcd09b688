"""Creates a client whose key has limited permissions."""

from collections.abc import Callable

import pytest

import coord
from real.security.secure_group import SecureGroup
from support.waiting import MAX_WAIT

Connect = Callable[..., coord.Client]


@pytest.fixture
def restricted_client(locked: SecureGroup, connect: Connect) -> Callable[..., coord.Client]:
    """A function that connects a client with the given name and permissions, and a new key."""

    def make(name: str, *permissions: str, options: coord.Options | None = None) -> coord.Client:
        locked.lines.append(" ".join(["client", name, locked.make_key(name), *permissions]))
        locked.write_list()
        addresses, keys = list(locked.peers.values()), locked.keys(name)
        return connect(addresses, group="locked", name=name, keys=keys, options=options, timeout=MAX_WAIT)

    return make
