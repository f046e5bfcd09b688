"""A member like `support.member_program` that exports all metrics of its process, and can be made CPU-bound."""

import prometheus_client

from real.campaigns.starved.host import Host
from support import member_program


class Requests(Host):
    """The requests that a test can send."""

    def lock(self, name: str) -> None:
        """Acquire the lock and never release it."""
        self._node.lock(name, fenced=True).acquire(timeout=60.0)


if __name__ == "__main__":
    member_program.main(prometheus_client.REGISTRY, Requests)
