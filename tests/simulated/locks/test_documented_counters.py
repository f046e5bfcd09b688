"""The tutorial's counter repeats no number, even if a worker loses its lock."""

import re
from unittest import mock

import pytest

import coord
from coord.testing import Group
from support.pages import ROOT

pytestmark = pytest.mark.quick


def load_counter(page, here):
    """Return the page's locked function, as printed."""
    found = re.search(r"^@here\.locked.*\ndef (\w+).*\n(?: .*\n)+", (ROOT / page).read_text(encoding="utf-8"), re.M)
    names = {"here": here, "time": mock.Mock(), "log": mock.Mock()}
    exec(found[0], names)
    return names[found[1]]


@pytest.mark.parametrize("knows_of_loss", [False, True])
@pytest.mark.parametrize(("page", "key"), [("docs/guides/tutorial.md", "invoices/last")])
def test_a_paused_worker_does_not_rewind_the_counter(page, key, knows_of_loss):
    with Group(virtual=True, seed=11) as group:
        healthy = group.leader()
        paused = group.followers()[0]
        count = load_counter(page, healthy)

        def read_and_pause(*arguments):
            patch.stop()
            value = paused.config.get(*arguments)
            group.pause(paused)
            for _ in range(3):
                count()
            group.resume(paused)
            if knows_of_loss:
                group.run(3)
            return value

        patch = mock.patch.object(paused.config, "get", read_and_pause)
        patch.start()
        with pytest.raises(coord.LockLost):
            load_counter(page, paused)()
        count()
        assert healthy.config[key] == 4
