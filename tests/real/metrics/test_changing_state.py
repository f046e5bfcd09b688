"""The dashboard in a real browser, while the state that it shows changes elsewhere."""

# ruff: noqa: F811

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from queue import SimpleQueue

import pytest

import coord
from coord._extensions.dashboard import actions
from coord.contrib import dashboard
from real.dashboard.viewer import Viewer, patient_actions  # noqa: F401
from real.metrics.browser import Page, browser, chromium, run_job, serving  # noqa: F401
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here():
    with coord.Node("web-1", group="shop", options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def responds():
    """The server is frozen while this event is clear."""
    event = threading.Event()
    event.set()
    return event


@pytest.fixture
def page(browser, here, responds):
    mount = dashboard.wsgi(here, authorize=lambda environ: "ada", settings="flags/")

    def app(environ, start_response):
        responds.wait(MAX_WAIT)
        return mount(environ, start_response)

    with serving(app) as origin:
        yield Page(browser, origin)
        responds.set()


@pytest.fixture
def charge(here):
    """Return a function that starts a run, and returns a function that ends it with an exception or None."""
    with ThreadPoolExecutor() as pool, ExitStack() as stack:

        def start(key, **options):
            started, endings = threading.Event(), SimpleQueue()

            @here.once("charge", key=key, retry=0, lock_delay=0, on_busy="wait", **options)
            def job():
                started.set()
                if error := endings.get():
                    raise error

            stack.callback(endings.put, None)
            call = pool.submit(job)
            assert started.wait(MAX_WAIT)

            def end(error=None):
                endings.put(error)
                return call.exception(MAX_WAIT)

            return end

        yield start


@contextmanager
def between_polls(page):
    """Keep the page's data as it is, until the end of the block."""
    page.run("return refresh().then(() => clearTimeout(timer))")
    yield
    page.refresh()


def open_job(page, name):
    page.until(lambda: name in page.jobs())
    page.click(".toggle", name)


def result(page, section="jobs"):
    return until(lambda: page.text(f"#{section} .result:not(.dim) > span"), "the result of the action")


def test_a_late_cancellation_spares_the_next_run(page, charge):
    end_first = charge("1")
    open_job(page, "charge")
    page.until(lambda: page.texts("[value=cancel][aria-disabled=false]"))
    with between_polls(page):
        end_first(OSError("declined"))
        end_second = charge("1")
        page.click("[value=cancel]")
        assert result(page) == "That run of job 'charge' has already ended. Nothing was changed."
    assert page.text(".job .name small") == "previous attempt: OSError('declined')"
    assert end_second() is None


def test_each_running_key_has_a_button(page, charge):
    ends = [charge(key, lock_per_key=True) for key in ("order-1", "order-2")]
    open_job(page, "charge")
    page.until(lambda: page.texts("[data-key=active] b") == ["order-1", "order-2"])
    assert len(page.texts("[value=cancel]")) == 2
    page.click("[aria-label='Actions for key order-2'] button")
    assert result(page).startswith("The run of charge for 'order-2' in web-1 was cancelled")
    assert page.texts("[data-key=active] b") == ["order-1"]
    assert ends[0]() is None and isinstance(ends[1](), coord.LockLost)


def test_the_pause_of_another_operator_stays(page, here):
    run_job(here, "payroll", "1", ago=60, took=1)
    job = here.once("payroll", key="1")(lambda: None)
    open_job(page, "payroll")
    with between_polls(page):
        assert Viewer.of(here, lambda environ: "bob").act("pause", "payroll", reason="audit").is_success
        page.click("[value=pause]")
        assert "was paused by bob in the meantime (audit). Nothing was changed." in result(page)
    assert page.fact("Reason") == "audit"

    with between_polls(page):
        job.pause(reason="fraud")  # unlike the page, this replaces a pause
        page.click("[value=resume]")
        assert "(fraud). Nothing was changed." in result(page)
    assert page.fact("Reason") == "fraud"


def test_a_transfer_does_not_depose_the_successor_of_the_leader_that_is_shown(page, here):
    elections = [here.election("beat") for _ in range(3)]
    for election in elections:
        election.volunteer()
        until(lambda: elections[0].is_leader)
    page.until(lambda: page.texts("#elections form button"))
    with between_polls(page):
        elections[0].resign()
        successor = until(lambda: next((one for one in elections[1:] if one.is_leader), None))
        page.click("#elections form button")
        assert "has changed in the meantime" in result(page, "elections")
    assert successor.is_leader


def test_a_result_lasts_for_ten_seconds_and_then_as_long_as_its_state(page, here, monkeypatch):
    monkeypatch.setattr(actions, "_TRANSFER_SECONDS", MAX_WAIT)
    run_job(here, "payroll", "1", ago=60, took=1)
    here.config["flags/beta"] = False
    page.hold_timers()
    open_job(page, "payroll")
    page.click("[value=pause]")
    assert result(page) == "payroll is paused."
    page.until(lambda: page.rows("settings"))
    page.click("[value=toggle]")
    assert result(page, "settings") == "Saved."

    elections = [here.election("beat") for _ in range(2)]
    for election in elections:
        election.volunteer()
        until(lambda: elections[0].is_leader)
    page.until(lambda: page.texts("#elections form button"))
    page.click("#elections form button")
    assert "now leads" in result(page, "elections")
    page.until(lambda: page.run("return transfers.get('beat').state"), "the page shows the new leader")

    page.advance(10)
    for section, change in (
        ("elections", elections[1].resign),
        ("jobs", here.once("payroll", key="1")(lambda: None).resume),
        ("settings", lambda: here.config.put("flags/beta", False)),
    ):
        assert page.text(f"#{section} .result > span") and page.text(f"#{section} .result > small")
        change()
        page.until(lambda section=section: not page.text(f"#{section} .result"), f"the result in {section} goes")


def test_the_age_of_the_data_grows_while_the_server_is_frozen(page, responds):
    page.until(lambda: page.text("#age").startswith("The data is "))
    page.run("AbortSignal.timeout = () => undefined")  # a request that fails would replace the notice
    with between_polls(page):
        responds.clear()
        page.run("refresh()")
        first = until(lambda: (text := page.text(".slow #age")).startswith("Waiting for the server.") and text)
        until(lambda: page.text(".slow #age") != first, "the age grows")
        responds.set()
    page.until(lambda: not page.texts(".slow"))
