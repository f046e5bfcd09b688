"""A call with several steps reports its whole timeout, and blames no healthy member for a short last step."""

import pytest

import coord
from coord._durations import remainder
from coord._features.calls.caller import caller_of


def test_an_update_that_times_out_names_its_whole_timeout(monkeypatch):
    with coord.Node("a", data_dir=None, registry=None) as node, monkeypatch.context() as patched:
        caller = caller_of(node)

        def time_out(config, key, value, *, timeout, **arguments):
            raise caller.no_answer(True, remainder(0.002, timeout))

        patched.setattr(type(node.config), "compare_and_set", time_out)
        node.config["ready"] = True
        with pytest.raises(coord.Unavailable, match=r"^no answer within 61 s: the call's earlier steps .* 0\.002 s"):
            node.config.update("count", lambda count: count + 1, default=0, timeout=61)
