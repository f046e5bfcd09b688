"""Adds coord as a store to Patroni's test suite. A witness bootstraps the group, and each Patroni instance joins it."""

import itertools
import math
import os
import subprocess
import sys

import psutil

import coord

#: A fixed port is safe, because each feature runs in its own network namespace.
WITNESS = "tcp://127.0.0.1:7400"


def install(store_controller, patroni_controller):
    """Extend the suite's two controller classes. Returns the store controller, which the suite finds by its name."""
    ports = itertools.count(7401)
    make_config = patroni_controller._make_patroni_test_config

    def with_member(self, name, custom):
        # The failsafe feature takes the store down by stopping one process, so its instances are clients, as with raft.
        if self._context.pctl.dcs == "coord" and not self._output_dir.endswith("dcs_failsafe_mode"):
            member = {"bind": f"127.0.0.1:{next(ports)}", "data_dir": os.path.abspath(f"member-{name}")}
            custom = {**(custom or {}), "coord": member}
        return make_config(self, name, custom)

    patroni_controller._make_patroni_test_config = with_member

    class CoordController(store_controller):
        client = None

        def _start(self):
            os.environ.update(PATRONI_COORD_GROUP="patroni", PATRONI_COORD_SEEDS=WITNESS)
            node = f"-m coord node --name witness --group patroni --bind {WITNESS} --seeds {WITNESS} --expect 1"
            command = [sys.executable, *node.split(), "--data-dir", self._work_directory]
            witness = psutil.Popen(command, stdout=self._log, stderr=subprocess.STDOUT)
            self.client = coord.connect(WITNESS, group="patroni", timeout=60)
            # Otherwise the first cluster waits 10 s for this member to report its data.
            self.client.config.put(self.path("startup/witness"), "empty", timeout=60)
            return witness

        def query(self, key, scope="batman", group=None):
            try:
                return self.client.config.get(self.path(key, scope, group), max_age=math.inf)
            except coord.Unavailable:
                return None

        def cleanup_service_tree(self):
            """Do nothing, because each feature starts a new group."""

    return CoordController
