"""An operator's clicks, keys and choices in a real browser, while the page changes. The tests advance its timers."""

# ruff: noqa: F811

from contextlib import ExitStack

import pytest
from selenium.webdriver import ActionChains, Keys

import coord
from coord._extensions.dashboard import actions
from coord.contrib import dashboard
from real.dashboard.viewer import YEARLY, patient_actions  # noqa: F401
from real.metrics.browser import Page, browser, chromium, run_job, serving, store_schedule  # noqa: F401
from support.node_group import STEADY
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here():
    with coord.Node("web-1", group="shop", options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def show(browser):
    """Return a function that opens a coordinator's dashboard."""
    with ExitStack() as stack:

        def show(here, *, holds_timers=True):
            app = dashboard.wsgi(here, authorize=lambda environ: "ada", settings="flags/")
            page = Page(browser, stack.enter_context(serving(app)), guards=True)
            # An action starts within its click, so an unchanged count shows that the click was ignored.
            page.run("""window.started = 0;
                for (const name of ["sendAction", "saveSetting"]) {
                    const send = window[name];
                    window[name] = (...given) => (started++, send(...given));
                }""")
            if holds_timers:
                page.hold_timers()
            return page

        yield show


def started(page):
    return page.run("return started")


def point_at(page, selector):
    ActionChains(page.driver, duration=0).move_to_element(page.find(selector)).perform()


def click_in_place(page):
    ActionChains(page.driver, duration=0).click().perform()


def open_job(page, name):
    page.until(lambda: name in page.jobs())
    page.click(".toggle", name)
    page.until(lambda: "Loading" not in page.text(".panel"))


def result(page, within="#jobs"):
    return until(lambda: page.text(f"{within} .result:not(.dim) > span"), "the result of the action")


def reload_settings(page):
    """Refresh only the settings, so that nothing above them moves."""
    page.run("return loadSettings().then(render)")


def switch(name):
    return f'[role=switch][aria-label="flags/{name}"]'


def test_a_button_with_a_new_meaning_or_target_ignores_clicks_and_keys(show, here):
    job, page = here.schedule("payroll", YEARLY)(lambda: None), show(here)
    open_job(page, "payroll")
    page.find("[value=pause]").send_keys("")
    for reason in "audit", "fraud":  # the second pause changes only the target of "Resume"
        job.pause(reason=reason)
        page.until(lambda reason=reason: page.fact("Reason") == reason and page.texts("#problems a"))
        assert "Resume" in page.texts(".changed[aria-disabled=true]") and page.focused().text == "Resume"
        page.press(Keys.ENTER, Keys.SPACE)
        point_at(page, "[value=resume]")
        click_in_place(page)
        page.advance(1)
        assert not started(page) and not page.texts(".changed")

    held = {"type": "keyDown", "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r", "autoRepeat": True}
    page.driver.execute_cdp_cmd("Input.dispatchKeyEvent", held)
    assert not started(page)
    click_in_place(page)
    assert result(page) == "payroll was resumed."


def test_the_guard_ends_without_a_refresh(show, here):
    here.config["flags/a"] = False
    page = show(here, holds_timers=False)
    page.until(lambda: page.rows("settings"))
    here.config["flags/a"] = True
    page.until(lambda: page.text(switch("a")) == "true")
    page.run("return refresh().then(() => clearTimeout(timer))")
    until(lambda: not page.texts(".changed"), "the guard ends")
    page.click(switch("a"))
    assert result(page, "#settings") == "Saved."


def test_the_button_of_the_next_run_is_guarded(show, here):
    page = show(here)

    @here.once("charge", key="unused")
    def charge():
        shown = page.run("return document.querySelector('[value=cancel]').dataset.run")
        page.until(lambda: page.run("return document.querySelector('[value=cancel]').dataset.run") not in (shown, None))
        page.until(lambda: page.texts(".changed[value=cancel]"))
        page.click("[value=cancel]")
        page.advance(1)
        assert page.texts("[value=cancel][aria-disabled=false]")

    run_job(here, "charge", "0", ago=60, took=1)
    open_job(page, "charge")
    assert [charge.run(key=key).outcome for key in "12"] == ["ran", "ran"]
    assert not started(page)


def test_a_button_that_takes_the_place_of_another_is_guarded(show, here):
    for name in "abc":
        here.config[f"flags/{name}"] = False
    page = show(here)
    page.until(lambda: len(page.rows("settings")) == 3)
    page.advance(1)
    del here.config["flags/b"]
    reload_settings(page)
    assert page.texts(f"{switch('c')}.changed") and not page.texts(f"{switch('a')}.changed")
    page.click(switch("c"))
    assert not started(page)


def test_a_button_that_moves_under_the_pointer_is_guarded(show, here):
    here.config["flags/a"], here.config["flags/b"] = "text", False
    page = show(here)
    page.until(lambda: len(page.rows("settings")) == 2)
    field = page.find("#settings textarea")
    ActionChains(page.driver, duration=0).move_to_element_with_offset(field, 20 - field.rect["width"] // 2, 0).perform()
    del here.config["flags/a"]
    reload_settings(page)
    assert page.texts(".changed") == ["false"]


def test_enter_saves_although_the_save_button_has_just_appeared(show, here):
    here.config["flags/a"], here.config["flags/b"] = "text", False
    page = show(here)
    page.until(lambda: len(page.rows("settings")) == 2)
    page.find("#settings textarea").send_keys("!")
    assert "Save" in page.texts(".changed")
    page.press(Keys.ENTER)
    assert result(page, "#settings") == "Saved."


@pytest.mark.parametrize("backend", ["member", pytest.param("PostgreSQL", marks=pytest.mark.slow)])
def test_own_keys_are_neither_listed_nor_counted(backend, show, request):
    with ExitStack() as stack:
        if backend == "member":
            here = request.getfixturevalue("here")
        else:
            address = f"postgresql://app@127.0.0.1:{request.getfixturevalue('postgres').port}/one"
            here = stack.enter_context(coord.connect(address, options=STEADY, timeout=MAX_WAIT))
        for number in range(210):
            store_schedule(here, f"sync/{number}", "@daily", "UTC", 3600)
        keys = ["banner", "coord", "coord0", *(f"flags/{number}" for number in range(5))]
        for key in keys:
            here.config[key] = 1
        page = show(here)
        page.until(lambda: page.text("#keys h2 .count") == "8")
        page.click("#keys .more button")
        assert [row[0] for row in page.rows("keys")] == keys
        assert not page.texts("#keys .note")


def test_a_successor_that_leaves_must_be_chosen_again(show, tmp_path, monkeypatch):
    monkeypatch.setattr(actions, "_TRANSFER_SECONDS", MAX_WAIT)
    settings = {"data_dir": tmp_path, "options": STEADY, "mode": "thread", "registry": None}
    with ExitStack() as stack:
        workers = [stack.enter_context(coord.open(process=f"web-{number}", **settings)) for number in (1, 2, 3)]
        leader, second, third = elections = [worker.election("beat") for worker in workers]
        for election in elections:
            election.volunteer()
            until(lambda: leader.is_leader)
        page = show(workers[0])

        def assert_refused(*options):
            page.until(lambda: page.texts("#elections option") == ["choose again", "any candidate", *options])
            assert page.text("#elections option:checked") == "choose again"
            assert page.text("#elections [role=alert]").startswith("web-3 has left the list of candidates.")
            page.advance(1)
            page.click("#elections form button")
            assert not started(page)

        page.until(lambda: len(page.texts("#elections option")) == 3)
        page.find("#elections option[value=web-3]").click()
        workers[2].stop()
        assert_refused("web-2")
        second.resign()
        assert_refused()
        third = stack.enter_context(coord.open(process="web-3", **settings)).election("beat")
        third.volunteer()
        assert_refused("web-3")

        page.find("#elections option[value=web-3]").click()
        page.advance(1)
        assert not page.text("#elections [role=alert]")
        page.click("#elections form button")
        assert result(page, "#elections").startswith("web-3 now leads") and third.is_leader
        page.until(lambda: page.texts("#elections option") == ["any candidate", "web-1"])
        assert not page.text("#elections [role=alert]")


def test_a_result_outlasts_the_next_run(show, here):
    job, page = here.schedule("sync", YEARLY)(lambda: None), show(here)
    open_job(page, "sync")
    page.advance(1)
    page.click("[value=run]")
    assert result(page) == "sync ran successfully."
    page.until(lambda: page.run("return view.results.get('sync').state"), "the page shows the run")
    run_job(here, "sync", "next", ago=0, took=0, error=OSError("disk full"))
    job.pause()
    page.until(lambda: page.jobs() == {"sync": "paused"})
    page.advance(9.9)
    page.refresh()
    assert page.text("#jobs .result > span") == "sync ran successfully." and page.text("#jobs .result > small")
    assert not page.text("#results")
    page.advance(0.1)
    assert not page.text(".result")


def test_a_result_outlasts_its_row(show, here):
    here.config["flags/a"] = False
    page = show(here)
    page.until(lambda: page.rows("settings"))
    page.advance(1)
    del here.config["flags/a"]
    page.click(switch("a"))
    assert "not saved" in result(page, "#results") and page.text("#results b") == "flags/a: "
    page.advance(9.9)
    assert page.text("#results small") and not page.rows("settings")
    page.advance(0.1)
    assert not page.text("#results")
