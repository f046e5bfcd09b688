"""The metrics of `coord.open` across restarts of a coordinator, and at the end of a process."""

import subprocess
import sys
import textwrap

import prometheus_client

import coord
from coord._backends.metric_readers import WorkerReader
from coord._features.calls.caller import caller_of
from coord._features.elections.candidate import ELECTIONS
from support.waiting import MAX_WAIT, until

IN_CHILD = """
import gc, multiprocessing, threading, time, coord, prometheus_client
{}
child = multiprocessing.get_context("fork").Process(target=main)
child.start()
child.join()
"""


def output_of_child(directory, source):
    """Run the function `main` of `source` in a child of `multiprocessing`, as uvicorn runs its workers."""
    command = [sys.executable, "-c", IN_CHILD.format(textwrap.dedent(source))]
    return subprocess.check_output(command, cwd=directory, text=True, timeout=MAX_WAIT).strip()


def test_a_multiprocessing_child_frees_its_stopped_members(tmp_path):
    source = """
        from coord._member.replica import Replica

        def main():
            for _ in range(4):
                coord.open(data_dir="data").stop()
            for thread in set(threading.enumerate()) - {threading.current_thread()}:
                thread.join(50)
            gc.collect()
            print(sum(type(one) is Replica for one in gc.get_objects()))
    """
    assert output_of_child(tmp_path, source) == "0"


def test_metrics_continue_while_threads_outlive_the_function_of_a_child(tmp_path):
    source = """
        def work():
            threading.main_thread().join()
            print(prometheus_client.REGISTRY.get_sample_value("coord_up", {"group": "coord", "node": "a"}))

        def main():
            coord.open("a", data_dir="data")
            threading.Thread(target=work).start()
    """
    assert output_of_child(tmp_path, source) == "1.0"


def test_a_restarted_member_does_not_count_its_replayed_log_again(tmp_path):
    registry = prometheus_client.CollectorRegistry()

    def applied():
        return registry.get_sample_value("coord_raft_entries_applied_total", {"group": "coord", "node": "a"})

    with coord.open("a", data_dir=tmp_path, registry=registry) as here:
        for number in range(50):
            here.config["k"] = number
    with here:
        assert 50 <= applied() <= here.status().applied_index


def test_a_volunteer_that_has_resigned_does_not_keep_its_election_in_use(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None) as here:
        caller = caller_of(here)
        reader, election = WorkerReader(caller, caller.loop), here.election("cron")
        election.volunteer()
        assert reader.read().declared == ["election:cron"]
        election.resign()
        until(lambda: not ELECTIONS.get(caller)["cron"], "the candidate has resigned")
        assert reader.read().declared == []
