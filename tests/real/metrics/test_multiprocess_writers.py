"""With `PROMETHEUS_MULTIPROC_DIR`, each count of a machine is added to the files exactly once."""

import errno
import os
import subprocess
import sys
import textwrap
from unittest import mock

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector

from coord.metrics.multiprocess_files import NodeFiles
from support.ports import free_port
from support.waiting import LONG_WAIT


@pytest.fixture
def counted_holds(tmp_path):
    """Return a function that runs a program, and returns how many holds of the lock "x" the files show after it."""

    def run(program):
        environment = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
        command = [sys.executable, "-c", textwrap.dedent(program)]
        subprocess.run(command, env=environment, cwd=tmp_path, check=True, timeout=LONG_WAIT)
        registry = CollectorRegistry()
        MultiProcessCollector(registry, str(tmp_path))
        labels = {"group": "coord", "node": "a", "name": "x"}
        return registry.get_sample_value("coord_named_lock_hold_seconds_count", labels)

    return run


def test_a_scrape_never_finds_a_counter_file_without_its_header(tmp_path, monkeypatch):
    def checked_open(*arguments):
        file = open(*arguments)  # noqa: SIM115
        sizes.extend(path.stat().st_size for path in tmp_path.glob("*.db"))
        return file

    sizes = []
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    monkeypatch.setattr("prometheus_client.mmap_dict.open", checked_open, raising=False)
    with NodeFiles("coord", "a").counters("counter"):
        assert sizes and all(sizes)


def test_a_takeover_continues_the_counters_without_adding_files(counted_holds, tmp_path):
    program = """
        import time, coord
        from prometheus_client import REGISTRY
        labels = dict(group="coord", node="a", name="x")
        with coord.open("a", data_dir="data") as here:
            with here.lock("x"):
                pass
            while REGISTRY.get_sample_value("coord_named_lock_hold_seconds_count", labels) != {}:
                time.sleep(0.02)
    """
    assert counted_holds(program.format(1)) == 1
    for path in list(tmp_path.glob("*slot0.db")):  # without file locks, the name has the process id
        path.rename(path.with_name(path.name.replace("slot0", "1")))
    assert [counted_holds(program.format(count)) for count in (2, 3)] == [2, 3]
    assert len(list(tmp_path.glob("counter_coord-*.db"))) == 2


def test_concurrent_writers_of_one_node_use_different_files(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    for _ in range(2):
        with NodeFiles("coord", "a").counters("counter"), NodeFiles("coord", "a").counters("counter"):
            assert len(list(tmp_path.glob("*.db"))) == 2


@pytest.mark.parametrize("code", [errno.ENOLCK, errno.EACCES])
def test_a_writer_that_cannot_lock_uses_its_own_file(tmp_path, monkeypatch, code):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    monkeypatch.setattr("coord._platform.file_locks.lock", mock.Mock(side_effect=OSError(code, "refused")))
    with NodeFiles("coord", "a").counters("counter"):
        (path,) = tmp_path.glob("*.db")
    assert path.stem.endswith(f"-{os.getpid()}")


def test_a_helper_with_a_port_and_its_worker_do_not_both_write(counted_holds):
    program = f"""
        import coord
        with coord.open("a", data_dir="data", mode="process", metrics={free_port()}) as here, here.lock("x"):
            pass
    """
    assert counted_holds(program) == 1


def test_a_forked_child_under_gevent_does_not_continue_to_write(counted_holds):
    pytest.importorskip("gevent")
    program = """
        from gevent import monkey
        monkey.patch_all()
        import os, time, coord, prometheus_client
        from prometheus_client.multiprocess import MultiProcessCollector
        from coord.metrics import multiprocess
        multiprocess._INTERVAL_SECONDS = 0.02
        labels = {"group": "coord", "node": "a", "name": "x"}
        with coord.open("a", data_dir="data") as here:
            if not (child := os.fork()):
                while not prometheus_client.REGISTRY.get_sample_value("coord_named_lock_hold_seconds_count", labels):
                    time.sleep(0.02)
                time.sleep(0.2)
                os._exit(0)
            with here.lock("x"):
                pass
            os.waitpid(child, 0)
            # The stop waits only one interval for the last write.
            MultiProcessCollector(files := prometheus_client.CollectorRegistry())
            while not files.get_sample_value("coord_named_lock_hold_seconds_count", labels):
                time.sleep(0.02)
    """
    assert counted_holds(program) == 1


def test_a_write_that_fails_halfway_is_not_repeated(counted_holds):
    program = """
        import threading, coord
        from coord.metrics import multiprocess
        multiprocess._INTERVAL_SECONDS = 0.02
        value_of, failures = multiprocess.encode_key, threading.Semaphore(0)

        def fail_late(family, *rest):
            if family == "coord_up":  # gauges follow the count of holds
                failures.release()
                raise OSError("No space left on device")
            return value_of(family, *rest)

        multiprocess.encode_key = fail_late
        with coord.Node("a") as here:
            with here.lock("x"):
                pass
            for _ in range(5):
                failures.acquire()
    """
    assert counted_holds(program) == 1


@pytest.mark.parametrize(
    ("damage", "remedy"),
    [
        ("sys.modules[mmap_dict.__name__] = None", "upgrade coord"),
        pytest.param("del mmap_dict.MmapedDict", "upgrade coord", marks=pytest.mark.slow),
        pytest.param("mmap_dict.mmap_key = lambda a, b, c, d, e: ''", "upgrade coord", marks=pytest.mark.slow),
        pytest.param("mmap_dict.MmapedDict.write_value = lambda self: 0", "upgrade coord", marks=pytest.mark.slow),
        pytest.param("os.environ['PROMETHEUS_MULTIPROC_DIR'] = 'absent'", "Correct the path", marks=pytest.mark.slow),
    ],
)
def test_a_writer_that_cannot_work_warns_once_and_loses_only_its_own_metrics(counted_holds, capfd, damage, remedy):
    program = f"""
        import os, sys, time, coord, prometheus_client.multiprocess
        from prometheus_client import REGISTRY, mmap_dict
        import logging
        {damage}
        logged = []
        logging.getLogger("coord.metrics").addFilter(lambda record: not logged.append(record))
        with coord.Node("a", metrics=0) as here, here.lock("x"):
            while not logged:
                time.sleep(0.02)
            assert REGISTRY.get_sample_value("coord_up", dict(group="coord", node="a")) == 1
    """
    assert not counted_holds(program)
    (warning,) = (line for line in capfd.readouterr().err.splitlines() if "PROMETHEUS_MULTIPROC_DIR" in line)
    assert remedy in warning


def test_a_registry_that_also_reads_the_files_has_each_series_once(counted_holds):
    program = """
        import time, coord
        from prometheus_client import CollectorRegistry, generate_latest
        from prometheus_client.multiprocess import MultiProcessCollector
        files, registry = CollectorRegistry(), CollectorRegistry()
        MultiProcessCollector(files)
        MultiProcessCollector(registry)
        with coord.Node("a", registry=registry):
            while b"coord_up{" not in generate_latest(files):
                time.sleep(0.02)
            assert generate_latest(registry).count(b"coord_up{") == 1
    """
    counted_holds(program)
