"""The dashboard's form for transferring an election, in a real browser."""

# ruff: noqa: F811

import coord
from coord._extensions.dashboard import actions
from coord.contrib import dashboard
from real.dashboard.viewer import patient_actions  # noqa: F401
from real.metrics.browser import HOSTILE, Page, browser, chromium, serving  # noqa: F401
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


def test_a_transfer_to_the_selected_candidate(browser, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(actions, "_TRANSFER_SECONDS", MAX_WAIT)
    settings = {"data_dir": tmp_path, "options": STEADY, "mode": "thread", "registry": None}
    with (
        coord.open(process="web-1", **settings) as here,
        coord.open(process="web-2", **settings) as second,
        coord.open(process="web-3", **settings) as third,
        serving(dashboard.wsgi(here, authorize=lambda environ: "ada")) as origin,
    ):
        elections = [worker.election(HOSTILE, priority=int(worker is second)) for worker in (here, second, third)]
        for election in elections:
            election.volunteer()
            until(lambda: elections[0].is_leader)
        page = Page(browser, origin)
        page.until(lambda: len(page.texts("#elections option")) == 3)
        page.find("#elections select").send_keys("web-3")
        page.click("#elections form button")
        assert until(lambda: page.text("#elections .result:not(.dim)")).startswith("web-3 now leads election")
        assert elections[2].is_leader
        assert "'ada' asked to transfer election" in caplog.text
        assert not page.texts("#elections img")
        page.resize(360)
        assert not page.overflow()
