"""What a client's cache has to include before it may be read."""

import itertools
from functools import partial

from coord.remote.caches import Caches
from interruptions import at_line


def test_it_never_falls_though_another_thread_raises_it_in_between():
    for line in itertools.count():
        caches = Caches(["k"], None)
        if not at_line(line, partial(caches.saw, "k", 7), partial(caches.saw, "k", 5), Caches.saw):
            break
        assert caches._caches[0].must_see.value == 7
    assert line > 3
