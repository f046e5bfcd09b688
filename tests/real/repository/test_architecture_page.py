"""A write and a lock in a real group call every function that docs/internals/architecture.md lists for them."""

from __future__ import annotations

import re
import sys
import tempfile
import threading
from collections.abc import Iterator
from functools import partial
from pkgutil import resolve_name
from types import CodeType, FrameType
from typing import Any

import pytest

from support.node_group import Group
from support.pages import PAGES, functions, read
from support.waiting import until

PAGE = read("architecture")


def steps(title: str) -> dict[str, CodeType]:
    """Return the functions that a section names."""
    section = PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]
    return {name: resolve_name(f"{module}:{name}").__code__ for module, name in functions(section)}


@pytest.fixture
def called() -> Iterator[set[CodeType]]:
    """Collect the functions that are called in this thread and in threads that start later."""
    seen: set[CodeType] = set()

    def note(frame: FrameType, event: str, argument: Any) -> None:
        seen.add(frame.f_code)

    threading.setprofile(note)
    sys.setprofile(note)
    yield seen
    sys.setprofile(None)
    threading.setprofile(None)


def test_every_step_is_taken(called: set[CodeType]) -> None:
    write, lock = steps("A write"), steps("A lock")
    assert len(write) > 10 and len(lock) > 10

    def wait_for(named: dict[str, CodeType]) -> None:
        for name, code in named.items():
            until(partial(called.__contains__, code), name)

    with tempfile.TemporaryDirectory(prefix="coord") as workdir:
        # Profiling slows every call, so use timeouts that are long enough to keep the hold.
        group = Group(workdir, durable=True, election_timeout=(2.0, 3.0), session_ttl=10.0)
        try:
            group.start()
            follower, other = group.followers()
            called.clear()
            # A write takes the documented path only if the group is in a steady state.
            until(
                lambda: follower.config.put("k", "v") and called.issuperset(write.values()),
                "a write on the documented path",
            )
            called.clear()
            hold = follower.lock("jobs").acquire()
            assert hold is not None and hold.held()
            waiting = threading.Thread(target=other.lock("jobs").acquire)
            waiting.start()
            until(lambda: follower.lock("jobs").describe().waiting, "the other waits")
            follower.stop()  # ends its session, and with that the hold
            waiting.join()
            wait_for(lock)
        finally:
            group.close()


@pytest.mark.parametrize("page", PAGES)
def test_links_to_the_sources_resolve(page: str) -> None:
    """Sphinx does not check these links, because the site omits them."""
    for target in re.findall(r"\]\((\.\./[^)#]+)", read(page)):
        assert (PAGES[page].parent / target).exists(), target
