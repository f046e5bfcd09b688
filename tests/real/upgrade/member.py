"""Like `support.member_program`, but also reports protocol versions. `PYTHONPATH` selects the release."""

import json
import logging
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import coord
from coord._consensus.machine import commands
from coord._consensus.machine.values import encode_value
from coord._consensus.wire import version
from support import member_program


class Served(member_program.Served):
    """Adds operations for upgrade tests. After `stop`, calls raise Unavailable, so that clients try another member."""

    def put(self, key: str, value: Any, timeout: float | None = None, ttl: float | None = None) -> int:
        with _stopped_is_unavailable():
            return super().put(key, value, timeout, ttl)

    def entry(self, key: str, linearizable: bool = False, timeout: float | None = None) -> list[Any] | None:
        with _stopped_is_unavailable():
            return super().entry(key, linearizable, timeout)

    def versions(self) -> dict[str, Any]:
        """Return this process's newest protocol version, the committed cluster version, and each member's version."""
        loop = self._node._caller.running_loop()
        found: dict[str, Any] = loop.call(lambda: self._versions(loop.engine.core), 30.0)
        return found

    def _versions(self, core: Any) -> dict[str, Any]:
        _, committed = core.history.at(core.commit)
        advertised = {name: record.protocol for name, record in committed.members.items()}
        return {"own": version.NEWEST, "cluster": committed.protocol, "advertised": advertised}

    def put_reversed(self, key: str, value: str) -> list[Any]:
        """Set `key` with the next release's command if its version is active, and return the reply."""
        if not version.active("put_reversed", self.versions()["cluster"]):
            raise coord.ConfigurationError("not before all members know it")
        return list(self._node._caller.propose(_maker(), (key, encode_value(value)[::-1]), 30.0))

    def put_reversed_unchecked(self, key: str, value: str) -> list[Any]:
        """Propose the command without checking the version, as a buggy release might."""
        return list(self._node._caller.propose(_maker(), (key, encode_value(value)[::-1]), 30.0))


def _maker() -> Callable[..., bytes]:
    """Return the constructor of the next release's new command."""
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
        member_program.say(error=type(error).__name__, text=str(error))
        return
    member_program.say(started=os.getpid())
    member_program.serve(Served(node))


if __name__ == "__main__":
    main()
