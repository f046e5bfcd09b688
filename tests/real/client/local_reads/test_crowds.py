"""Concurrent tasks do not repeat a query whose answer has already reached their worker."""

import asyncio
import math
import sys

import pytest

import coord
import coord.aio
from coord._consensus.wire.client_messages import OK, QueryResponse
from coord._features.calls import inline_caller, local_reads
from coord._features.calls.caller import caller_of
from coord._features.calls.remote_view import RemoteView
from support.node_group import STEADY
from support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has direct connections")


@pytest.mark.parametrize(("method", "expected"), [("get", 2), ("items", [("k", 2)])])
def test_an_answer_serves_other_tasks_before_its_own_task_continues(tmp_path, monkeypatch, method, expected):
    def new_query(view, name, *arguments, original=RemoteView._new_query):
        queries.append(name)
        return original(view, name, *arguments)

    def is_local():
        queries.clear()
        getattr(here.config, method)("k")
        return not queries

    async def block_until_answered():
        loop = caller_of(here).loop
        until(lambda: not loop.has_posted_calls and not len(loop.engine.queries) and loop.is_idle, "the answer")

    async def main():
        read = getattr(coord.aio.Coordinator(here).config, method)
        return await asyncio.gather(read("k"), block_until_answered(), *(read("k") for _ in range(100)))

    queries = []
    monkeypatch.setattr(RemoteView, "_new_query", new_query)
    with coord.open(data_dir=tmp_path, options=STEADY, mode="thread", registry=None) as here:
        here.config["k"] = 1
        until(is_local, "local reads")
        here.config["k"] = 2
        # In a crowd, only the first task makes an inline call.
        monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", math.inf)
        assert asyncio.run(main()) == [expected, None, *[expected] * 100]
        assert len(queries) == 1


def test_the_answers_to_concurrent_reads_of_one_key_count_once():
    memory, answers = local_reads._Memory(None, None), {}
    answer = QueryResponse(1, 1, OK, ("k", bytes(100_000), 1, 1, 1, 0, 0))
    for _ in range(100):
        local_reads._remember(memory, "k", answers, (), answer)
    assert 100_000 < memory.bytes < 200_000
