"""Patroni 3.0.2, the version in Debian 12. tox installs it in the directory OLD_PATRONI."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import sys
from patroni.dcs import get_dcs

section = {"seeds": sys.argv[1], "bind": sys.argv[1], "data_dir": "member"}
config = {"name": "a", "scope": "orders", "ttl": 600, "retry_timeout": 60, "postgresql": {"data_dir": "pg"}}
store = get_dcs({**config, "coord": section})
assert store.handle.config["/service/orders/startup/a"] == "empty"
assert store.attempt_to_acquire_leader() and store.get_cluster().leader.name == "a"
assert store.update_leader(99, {"slot": 7}) and store.set_config_value("{}")
assert store.write_sync_state("a", ["b"]) is True and store.manual_failover("a", "b")
found = store.get_cluster()
assert (found.last_lsn, found.slots, found.sync.leader) == (99, {"slot": 7}, "a")
assert [store.set_config_value("[]", index=found.config.index) for _ in range(2)] == [True, False]
assert store.delete_sync_state(index=found.sync.index) and store.delete_leader()
assert store.get_cluster().is_unlocked()
"""


@pytest.mark.skipif("OLD_PATRONI" not in os.environ, reason="run it by tox -e patroni")
def test_the_store_works_in_patroni_3_0_2(group, tmp_path):
    old = {"env": {**os.environ, "PYTHONPATH": os.environ["OLD_PATRONI"]}, "cwd": tmp_path, "timeout": 120}
    subprocess.run([Path(sys.executable).with_name("patroni-coord"), "link"], check=True, **old)
    subprocess.run([sys.executable, "-c", PROGRAM, group.seeds[0]], check=True, **old)
