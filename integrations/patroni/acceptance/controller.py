"""coord as a store of Patroni's suite: a witness founds the group, and each Patroni joins it with a member."""

import itertools
import os
import subprocess
import sys

import psutil

import coord

#: Ports are fixed, since each feature has a network of its own.
WITNESS = "tcp://127.0.0.1:7400"


def install(store_controller, patroni_controller):
    """Extend these two classes of the suite; returns the controller, which the suite finds by its name."""
    ports = itertools.count(7401)
    make_config = patroni_controller._make_patroni_test_config

    def with_member(self, name, custom):
        # That feature takes the store down by stopping one process, so its Patronis are clients, as with raft.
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
                return self.client.config.get(self.path(key, scope, group))
            except coord.Unavailable:
                return None

        def cleanup_service_tree(self):
            """Each feature has a new group."""

    return CoordController
