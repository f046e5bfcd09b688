"""A member in a process of its own, of the present release or the next (`upgrade.release`): which, its path says.

As `processes.member`, and it tells which versions are advertised.
"""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import coord
from coord.machine import commands
from coord.machine.values import encode_value
from coord.wire import version
from processes import member


class Served(member.Served):
    """What a test may ask of it beside the usual. After `stop` all else is refused, and whoever asks tries another."""

    def put(self, key: str, value: Any, timeout: float | None = None, ttl: float | None = None) -> int:
        with _stopped_is_unavailable():
            return super().put(key, value, timeout, ttl)

    def entry(self, key: str, linearizable: bool = False, timeout: float | None = None) -> list[Any] | None:
        with _stopped_is_unavailable():
            return super().entry(key, linearizable, timeout)

    def versions(self) -> dict[str, Any]:
        """The newest version this process speaks, the one in force as far as committed, and what each member is known
        to speak."""
        loop = self._node._caller.running_loop()
        found: dict[str, Any] = loop.call(lambda: self._versions(loop.engine.core), 30.0)
        return found

    def _versions(self, core: Any) -> dict[str, Any]:
        _, committed = core.history.at(core.commit)
        advertised = {name: record.protocol for name, record in committed.members.items()}
        return {"own": version.NEWEST, "cluster": committed.protocol, "advertised": advertised}

    def put_reversed(self, key: str, value: str) -> list[Any]:
        """Use what the next release has, once it may be used, to set `key` to `value`; the reply."""
        if not version.active("put_reversed", self.versions()["cluster"]):
            raise coord.ConfigurationError("not before all members know it")
        return list(self._node._caller.propose(_maker(), (key, encode_value(value)[::-1]), 30.0))

    def put_reversed_unchecked(self, key: str, value: str) -> list[Any]:
        """Use it at once, as a release with a bug might."""
        return list(self._node._caller.propose(_maker(), (key, encode_value(value)[::-1]), 30.0))


def _maker() -> Callable[..., bytes]:
    """Of the command that is new in the next release."""
    maker: Callable[..., bytes] = vars(commands)["put_reversed"]
    return maker


@contextmanager
def _stopped_is_unavailable() -> Iterator[None]:
    try:
        yield
    except coord.ClosedError as error:
        raise coord.Unavailable(str(error)) from error


def main() -> None:
    settings = json.loads(sys.argv[1])
    logging.basicConfig(level=logging.INFO, format="%(created).4f %(name)s %(message)s")
    options = coord.Options(**settings.pop("options"))
    try:
        node = coord.Node(**settings, options=options, registry=None).start()
    except coord.CoordError as error:
        member.say(error=type(error).__name__, text=str(error))
        return
    member.say(started=os.getpid())
    member.serve(Served(node))


if __name__ == "__main__":
    main()
