"""Real etcd servers on loopback, private to a test: `with Etcd() as etcd: etcd.connect()`."""

import shutil
import signal
import subprocess
import tempfile
import threading
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import coord
from coord._backends.etcd.address import parse
from coord._backends.etcd.gateway import Gateway
from coord._platform.clock import clock
from support.node_group import STEADY
from support.ports import free_port
from support.tcp_proxy import TcpProxy, shut_down
from support.waiting import MAX_WAIT, until


def program(name, package):
    return shutil.which(name) or pytest.skip(f"there is no {name} here: apt-get install {package}")


def soon():
    """Return the deadline for a request."""
    return clock() + MAX_WAIT


class Relay(TcpProxy):
    """A TCP proxy. `filter(sent, upward)` is called for each chunk, with the client's current request. It may block,
    and a false result drops the chunk silently."""

    def __init__(self, to):
        self.filter = lambda sent, upward: True
        #: Returns what to pass back for a piece of the response to `sent`. It must keep the length.
        self.rewrite = lambda sent, piece: piece
        self._healing = threading.Lock()
        super().__init__(to, free_port())
        self.address = f"etcd://127.0.0.1:{self.port}"

    def cut(self):
        self.filter = lambda sent, upward: False

    def heal(self, new_filter=lambda sent, upward: True):
        """Replace the filter and end every connection in one step, so that no connection resumes after losing data."""
        with self._healing:
            self.filter = new_filter
            self.reset()

    def close(self):
        super().close()
        for thread in self._threads:
            thread.join(MAX_WAIT)

    def _forward(self, piece, upward, request):
        if upward:
            request[:] = piece if piece.startswith((b"POST ", b"GET ")) else request + piece
        with self._healing:
            passes = self.filter
        if not passes(bytes(request), upward):
            return b""
        return piece if upward else self.rewrite(request, piece)

    def _end(self, source, sink):
        shut_down(source, sink)  # a frozen server would never close its side


class Server:
    def __init__(self, name, directory, relayed):
        self.name, self.data, self.log = name, directory / name, directory / f"{name}.log"
        self.port, self.peer_port = free_port(), free_port()
        self.relay = Relay(self.peer_port) if relayed else None
        self.peer_url = f"http://127.0.0.1:{self.relay.port if relayed else self.peer_port}"
        self.address = f"etcd://127.0.0.1:{self.port}"
        self.command, self.process = [], None

    def start(self):
        with self.log.open("ab") as log:
            # ETCD_ variables in the user's environment must not configure the server.
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, env={"GOMAXPROCS": "2"})

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def freeze(self):
        self.process.send_signal(signal.SIGSTOP)

    def status(self):
        with closing(Gateway(parse(self.address))) as gateway:
            return gateway.call("maintenance/status", {}, soon())


class Etcd(ExitStack):
    """An etcd cluster. Its clients and relays are closed with it. flags: passed to each server. tls: the query string
    of the address. defaults: keep etcd's own election settings."""

    def __init__(self, size=1, *flags, tls="", defaults=False):
        super().__init__()
        self._program, self._size, self._flags, self._tls = program("etcd", "etcd-server"), size, flags, tls
        if not defaults:
            fast_start = ["--heartbeat-interval=20", "--election-timeout=200"] if size == 1 else []
            self._flags = ["--pre-vote", *fast_start, *flags]

    def __enter__(self):
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def _start(self):
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="coord-etcd-")))
        self.servers = [Server(f"e{number}", self.directory, self._size > 1) for number in range(self._size)]
        secure = "s" * bool(self._tls)
        hosts = ",".join(f"127.0.0.1:{server.port}" for server in self.servers)
        self.address = f"etcd{secure}://{hosts}" + (self._tls and f"?{self._tls}")
        for server in self.servers:
            url = f"http{secure}://127.0.0.1:{server.port}"
            server.command = [
                *(
                    self._program,
                    *self.identity_flags(server),
                    f"--listen-peer-urls=http://127.0.0.1:{server.peer_port}",
                ),
                f"--listen-client-urls={url}",
                f"--advertise-client-urls={url}",
                *self._flags,
            ]
            if server.relay is not None:
                self.callback(server.relay.close)
            self.callback(server.kill)
            server.start()
        self.gateway = self.enter_context(closing(Gateway(parse(self.address))))
        self.call("kv/range", key="AA==")

    def identity_flags(self, server):
        """Return the flags that identify a server in the cluster."""
        peers = ",".join(f"{one.name}={one.peer_url}" for one in self.servers)
        own = f"--name={server.name}", f"--data-dir={server.data}", f"--initial-advertise-peer-urls={server.peer_url}"
        return *own, f"--initial-cluster={peers}"

    def call(self, path, **request):
        return self.gateway.call(path, request, soon())

    def connect(self, address=None, **arguments):
        arguments = {"options": STEADY, "timeout": MAX_WAIT, **arguments}
        client = coord.connect(address or self.address, **arguments)
        self.callback(client.stop, 1.0)
        return client

    def relay(self):
        """Return a new proxy to the first server."""
        return self.enter_context(closing(Relay(self.servers[0].port)))

    def leader(self):
        def leads(server):
            status = server.status()
            return status.get("leader") == status["header"]["member_id"]

        return until(lambda: next(filter(leads, self.servers), None), "a leader of etcd")

    def isolate(self, server):
        """Partition `server` from the other servers. Its clients can still reach it."""
        own = b"X-Server-From: %x\r" % int(server.status()["header"]["member_id"])
        for other in self.servers:
            other.relay.filter = lambda sent, upward: own not in sent
        server.relay.cut()

    def heal(self):
        for server in self.servers:
            server.relay.heal()
