"""The groups that the workers use. Members have network namespaces, and a store has a proxy for the old host."""

import secrets
import signal
import tempfile

import pytest

from real.campaigns.faults.proxy import Link, Proxy
from real.promises.journal import NEW, OLD, WITNESS
from support import databases
from support.etcd_servers import Etcd
from support.namespaces import Namespaces, why_no_namespaces


class _Backend:
    def prefix(self, host):
        """Return the words that start a program on `host`."""
        return []


class OneHost(_Backend):
    """A single worker that runs its own member, as on a laptop."""

    hosts = (OLD,)

    def __init__(self, stack):
        # The path of pytest's directory is too long for Unix sockets.
        self._directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="coord"))

    def variables(self, host):
        return {"COORD_DATA_DIR": f"{self._directory}/{host}", "COORD_MODE": "thread"}


class ThreeHosts(OneHost):
    hosts = (OLD, NEW, WITNESS)

    def __init__(self, stack):
        if reason := why_no_namespaces():
            pytest.skip(reason)
        super().__init__(stack)
        self._secret = secrets.token_hex(32)
        self._network = Namespaces(self.hosts)
        stack.callback(self._network.close)

    def prefix(self, host):
        return self._network.prefix(host)

    def variables(self, host):
        return {
            **super().variables(host),
            "COORD_PEERS": ",".join(f"{name}={address}" for name, address in self._network.peers(host).items()),
            "COORD_BIND": self._network.bind(host),
            "COORD_SECRET": self._secret,
            # If the old host were the Raft leader, the failover would delay the successors and hide a late signal.
            "COORD_OPTIONS": "priority=-1" if host == OLD else "",
        }

    def partition(self):
        self._network.isolate(OLD)

    def heal(self):
        self._network.heal()

    def stop(self):
        self._network.isolate(*self.hosts)

    def restart(self):
        self._network.heal()


class _Store(_Backend):
    hosts = (OLD, NEW)

    def __init__(self, stack, port, url):
        self._url = url
        self._link = Link(("127.0.0.1", port))
        self._addresses = {OLD: self._link.address.removeprefix("tcp://"), NEW: f"127.0.0.1:{port}"}
        self._proxy = Proxy([self._link])
        stack.callback(self._proxy.close)

    def variables(self, host):
        return {"COORD_ENDPOINTS": self._url.format(self._addresses[host])}

    def partition(self):
        self._link.conditions.cut = True
        self._proxy.changed()

    def heal(self):
        self._link.conditions.cut = False
        self._proxy.changed()


class OnPostgres(_Store):
    def __init__(self, stack):
        if databases.INITDB is None:
            pytest.skip(databases.MISSING)
        self._server = stack.enter_context(databases.Postgres(template=databases.template()))
        super().__init__(stack, self._server.port, "postgresql://app@{}/one")

    def stop(self):
        self._server.stop(signal.SIGINT)

    def restart(self):
        self._server.start()


class OnEtcd(_Store):
    def __init__(self, stack):
        self._server = stack.enter_context(Etcd()).servers[0]
        super().__init__(stack, self._server.port, "etcd://{}")

    def stop(self):
        self._server.kill()

    def restart(self):
        self._server.start()


BACKENDS = {"hosts": ThreeHosts, "postgres": OnPostgres, "etcd": OnEtcd, "laptop": OneHost}
