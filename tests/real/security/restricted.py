"""Creates a client whose key has limited permissions."""

from __future__ import annotations

from collections.abc import Callable

import pytest

import coord
from real.security.secure_group import SecureGroup

Connect = Callable[..., coord.Client]


@pytest.fixture
def restricted_client(locked: SecureGroup, connect: Connect) -> Callable[..., coord.Client]:
    """A function that connects a client with the given name and permissions, and a new key."""

    def make(name: str, *permissions: str) -> coord.Client:
        locked.lines.append(" ".join(["client", name, locked.make_key(name), *permissions]))
        locked.write_list()
        return connect(list(locked.peers.values()), group="locked", name=name, keys=locked.keys(name))

    return make
