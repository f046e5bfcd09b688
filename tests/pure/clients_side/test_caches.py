"""What a client's cache has to include before it may be read."""

import itertools
import sys
from types import SimpleNamespace

import pytest

from coord.api.remote_view import RemoteView


@pytest.mark.parametrize("line", range(8))
def test_it_never_falls_though_another_thread_raises_it_in_between(line):
    view = RemoteView(SimpleNamespace(), None, ["k"])
    lines = itertools.count()

    def trace(frame, event, argument):
        if event == "line" and next(lines) == line:
            view.saw("k", 7)
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        view.saw("k", 5)
    finally:
        sys.settrace(before)
    view.caches[0].mirror.told = 6
    assert (view.cached("k", 0) is None) == (next(lines) > line)
