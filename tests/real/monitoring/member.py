"""A member as `processes.member` is, with all metrics of its process, and whose host may be busy."""

from __future__ import annotations

import prometheus_client

from campaigns.starved.host import Host
from processes import member


class Served(Host):
    """What a test may ask of it."""

    def lock(self, name: str) -> None:
        """Hold it from now on, until it is lost."""
        self._node.lock(name, fenced=True).acquire(timeout=60.0)


if __name__ == "__main__":
    member.main(prometheus_client.REGISTRY, Served)
