"""Workers and commands read locks and remove jobs through a member of the other release."""

from pathlib import Path

import pytest

from real.released.stored_groups import Evaluator
from support.command_line import run_process
from support.releases import PREVIOUS, unpack

WORKER = Path(__file__).parent / "programs/lock_reader.py"


@pytest.mark.parametrize("is_old_member", [True, False])
def test_a_worker_and_a_command_use_a_member_of_the_other_release(harness, tmp_path_factory, is_old_member):
    old, host = unpack(PREVIOUS, tmp_path_factory.getbasetemp()), harness.host("a")
    of_member, of_reader = (old, None) if is_old_member else (None, old)

    def command(*arguments):
        variables = {"PYTHONPATH": str(of_reader)} if of_reader else {}
        done = run_process(*arguments, "-d", str(host.data_dir), **variables)
        assert done.returncode == 0, done.stderr
        return done.stdout

    member = Evaluator(host.start(WORKER, host.data_dir, release=of_member))
    transaction = member.ask("pin()")
    reader = Evaluator(host.start(WORKER, host.data_dir, release=of_reader))
    member.ask("work()")
    sequencer = member.ask("(hold := here.lock('held').acquire()).sequencer")

    assert reader.ask("here.lock('pinned').describe().transactions") == [transaction]
    assert reader.ask("len((info := here.lock('held').describe()).holders), info.transactions") == [1, []]
    assert reader.ask(f"here.lock('held').locked() and bool(here.check_sequencer({sequencer!r}))")
    reader.until("here.election('beat').leader() is not None")
    reader.until("all(shards.owners().values())")
    reader.until("[run['state'] for run in page('/job.json', 'name=charge').get('runs', [])] == ['running'] * 3")
    assert "held" in command("lock", "ls")
    assert reader.ask("here.config.keys('coord/once/done/')")
    command("job", "remove", "done")
    assert not reader.ask("here.config.keys('coord/once/done/')")
