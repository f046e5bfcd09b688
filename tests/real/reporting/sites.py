"""A new group on one backend, with its coordinators and commands."""

import json
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import coord
from support.command_line import run
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

EMBEDDED = "embedded"
POSTGRESQL = "postgresql"
ETCD = "etcd"
BACKENDS = EMBEDDED, POSTGRESQL, ETCD

OPTIONS = replace(STEADY, heartbeat=0.3, disk_stall_timeout=300.0)
#: A period in seconds whose previous and next due times are years away, on any date.
RARELY = int(time.time() / 10.5)


class Site(ExitStack):
    """Stops the group's coordinators and threads at the end."""

    def __init__(self, backend, group, address):
        super().__init__()
        self.backend = backend
        # The paths of pytest's directories can be too long for Unix sockets.
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="coord")))
        self.group = group
        self.data_dir = self.directory / "data"
        #: The address of PostgreSQL or etcd.
        self.address = address
        #: Work that must keep running waits for this event.
        self.ending = threading.Event()
        self._threads = []

    def __exit__(self, *error):
        self.ending.set()
        for thread in self._threads:
            thread.join(MAX_WAIT)
        return super().__exit__(*error)

    def join(self, name, registry=None, options=OPTIONS, **more):
        """Return a started coordinator. In an embedded group, the first one runs the member."""
        settings = {"group": self.group, "options": options, "registry": registry, "timeout": MAX_WAIT, **more}
        if self.backend == EMBEDDED:
            return self.enter_context(
                coord.open("host", data_dir=self.data_dir, process=name, mode="thread", **settings)
            )
        return self.enter_context(coord.connect(self.address, name=name, **settings))

    def run(self, *arguments):
        if self.backend == EMBEDDED:
            return run(*arguments, "-d", str(self.data_dir))
        return run(*arguments, "--endpoints", self.address, "--group", self.group)

    def status(self):
        """Return the JSON of `coord status`, which is empty if the command fails."""
        return json.loads(self.run("status", "-o", "json").stdout or "{}")

    def in_background(self, function, *arguments, **keywords):
        thread = threading.Thread(target=function, args=arguments, kwargs=keywords, daemon=True)
        thread.start()
        self._threads.append(thread)

    def request_lock(self, here, name):
        """Hold or await a lock until the end. Returns once the group has the request."""

        def hold():
            with here.lock(name, timeout=None):
                self.ending.wait()

        def requests():
            state = here.lock(name).describe()
            return len(state.holders) + len(state.waiting)

        before = requests()
        self.in_background(hold)
        until(lambda: requests() > before, f"the request for {name}")


def set_thresholds(monkeypatch, **values):
    """Set constants in all loaded modules of coord that have them."""
    modules = [module for name, module in sys.modules.copy().items() if name.startswith("coord.")]
    for name, value in values.items():
        owners = [module for module in modules if name in vars(module)]
        assert owners, f"no loaded module of coord defines {name}"
        for module in owners:
            monkeypatch.setattr(module, name, value)


def fail():
    raise OSError("the printer is offline")
