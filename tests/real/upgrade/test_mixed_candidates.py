"""The names of `on_leader` functions, beside a process of 0.10.0."""

import json

import pytest

from support.releases import RELEASE_0_10, unpack
from support.waiting import until

WORKER = """
import sys
import coord
from support.journal import record

here = coord.from_env()

def {name}(leadership):
    record("elected", "{name}")

here.on_leader({name})
here.start()
record("started", "{name}")
sys.stdin.read()
print(here.election("leader").leader().value)
"""


@pytest.mark.parametrize(
    "kind", ["one_machine", *(pytest.param(one, marks=pytest.mark.slow) for one in ("postgresql", "etcd"))]
)
def test_the_notice_ignores_an_older_candidate_which_sees_no_value(harness, kind, tmp_path_factory):
    host = harness.deploy(kind)[0]

    def start(name, release=None):
        program = host.start("-c", WORKER.format(name=name), release=release)
        until(lambda: name in [one.value for one in harness.journal.events("started")], name)
        return program

    def notices(candidates):
        status = json.loads(host.run("-m", "coord", "status", "-o", "json"))
        if status["elections"][0]["queue_count"] == candidates - 1:
            return [[one for one in status["problems"] if one["kind"] == "mixed candidates"]]
        return None

    start("send_mail")
    until(lambda: harness.journal.events("elected"), "a leader")
    old = start("old_name", unpack(RELEASE_0_10, tmp_path_factory.getbasetemp()))
    assert until(lambda: notices(2)) == [[]]
    start("collect_payments")
    ((notice,),) = until(lambda: notices(3))
    assert notice["severity"] == "notice" and "'send_mail' and 'collect_payments'." in notice["text"]
    assert old.wait().strip() == "None"
