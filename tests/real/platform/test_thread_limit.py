"""Background work that gets no thread is reported, although the log's writer gets no thread either."""

import _thread
import threading
from contextlib import contextmanager

import pytest

import coord
from coord._extensions.recipes.shards.worker import WORKERS
from coord._features.calls.caller import caller_of
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@contextmanager
def no_thread_for(prefix):
    start = threading.Thread.start

    def refuse(*arguments):
        raise RuntimeError("can't start new thread")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading.Thread, "start", lambda one: refuse() if one.name.startswith(prefix) else start(one))
        patch.setattr(_thread, "start_new_thread", refuse)
        yield


@pytest.mark.parametrize("thread", ["coord-shard:mail/0", "coord-shards mail"])
def test_an_item_without_a_thread_has_no_owner_and_is_retried(thread, caplog):
    ran = threading.Event()
    with coord.Node(options=STEADY, registry=None) as here:
        shards, caller = here.shards("mail", count=1), caller_of(here)
        with no_thread_for(thread):
            shards.on_assigned(lambda shard: ran.set())
            until(lambda: "cannot start a thread for an item of shard set 'mail'" in caplog.text)
            until(lambda: shards.owners() == {0: None})
        campaign = WORKERS.get(caller)[0]._candidates[0].campaign
        until(lambda: campaign._is_backing_off)
        caller.loop.post(lambda: campaign.run_locked(campaign._end_backoff))  # instead of waiting for session_ttl
        assert ran.wait(MAX_WAIT)


@pytest.mark.parametrize("thread", ["coord-schedule mail", "coord-election leader"])
def test_delayed_work_is_named_in_the_log(thread, caplog):
    ran = threading.Event()
    with coord.Node(options=STEADY, registry=None) as here:
        with no_thread_for(thread):
            (here.schedule("mail", 1) if "schedule" in thread else here.on_leader)(lambda hold: ran.set())
            until(lambda: f"Cannot start the thread {thread!r}" in caplog.text)
        assert ran.wait(MAX_WAIT)
