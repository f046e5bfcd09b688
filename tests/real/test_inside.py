"""docs/internals/architecture.md tells the way of a write and of a lock: a real group goes it, through every function that is named."""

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

from node.group import Group, until
from pages import PAGES, functions, read

PAGE = read("architecture")


def steps(title: str) -> dict[str, CodeType]:
    """The functions that a section names."""
    section = PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]
    return {name: resolve_name(f"{module}:{name}").__code__ for module, name in functions(section)}


@pytest.fixture
def called() -> Iterator[set[CodeType]]:
    """What has been called, in any thread that was started since."""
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

    with tempfile.TemporaryDirectory(prefix="coord") as folder:
        # All that is called is noted, which takes time: no hold is to be lost by that.
        group = Group(folder, durable=True, election_timeout=(2.0, 3.0), session_ttl=10.0)
        try:
            group.start()
            follower, other = group.followers()
            called.clear()
            # Not each write meets a steady group.
            until(lambda: follower.config.put("k", "v") and called.issuperset(write.values()), "a write as it is told")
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
def test_links_to_the_sources_lead_somewhere(page: str) -> None:
    """The site leaves them out, so its build does not look."""
    for target in re.findall(r"\]\((\.\./[^)#]+)", read(page)):
        assert (PAGES[page].parent / target).exists(), target
