"""What a client's cache has to include before it may be read."""

import itertools
from functools import partial
from types import SimpleNamespace

from coord.api.remote_view import RemoteView
from interruptions import at_line


def test_it_never_falls_though_another_thread_raises_it_in_between():
    for line in itertools.count():
        view = RemoteView(SimpleNamespace(), None, ["k"])
        if not at_line(line, partial(view.saw, "k", 7), partial(view.saw, "k", 5), RemoteView.saw):
            break
        assert view.caches[0].must_see.value == 7
    assert line > 3
