"""Headless Chromium, the dashboard in one of its tabs, and jobs with a history for the dashboard to show."""

import shutil
import threading
import time
from contextlib import contextmanager, suppress
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

import pytest
import uvicorn
from selenium import webdriver
from selenium.webdriver.common.by import By

from coord._features.calls.caller import caller_of
from coord._records.timetable import Timetable
from support.ports import free_port
from support.waiting import MAX_WAIT, until

#: The browser contacts only the page's server, and shares no state with other browsers.
FLAGS = (
    "headless",
    "no-sandbox",
    "disable-gpu",
    "disable-dev-shm-usage",
    "disable-background-networking",
    "no-first-run",
    "hide-scrollbars",
    "disable-lcd-text",
    "window-size=1280,1100",
)
#: A name that would have an effect if it were inserted as HTML, or into a URL without quoting.
HOSTILE = "<img src=x onerror=document.title='broken'>&#%+\"é"


@pytest.fixture(scope="module")
def chromium(tmp_path_factory):
    program, driver_program = shutil.which("chromium"), shutil.which("chromedriver")
    if program is None or driver_program is None:
        pytest.skip("needs Debian's package chromium-driver")
    options = webdriver.ChromeOptions()
    options.binary_location = program
    for flag in (*FLAGS, f"user-data-dir={tmp_path_factory.mktemp('browser')}"):
        options.add_argument(f"--{flag}")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    driver = webdriver.Chrome(options, webdriver.ChromeService(driver_program))
    try:
        driver.set_script_timeout(MAX_WAIT)
        yield driver
    finally:
        driver.quit()


@pytest.fixture
def browser(chromium):
    """The browser. The test fails if a script raised an error or violated the Content-Security-Policy."""
    yield chromium
    for window in chromium.window_handles[1:]:
        chromium.switch_to.window(window)
        chromium.close()
    chromium.switch_to.window(chromium.window_handles[0])
    assert not [line for line in chromium.get_log("browser") if line["source"] != "network"]


class Page:
    """The dashboard, in a tab of its own.

    A button that has just changed ignores input, so a test's click could be lost by chance. That guard is therefore
    off, unless `guards` is set.
    """

    def __init__(self, driver, address, *, guards=False):
        self.driver = driver
        driver.switch_to.new_window("tab")
        self._window = driver.current_window_handle
        driver.get(address)
        if not guards:
            self.run("if (window.guard) { guard = () => {}; guards.clear(); render() }")

    def hold_timers(self):
        """Stop the page's polling, and keep later timers of a second or more from firing until `advance`."""
        self.run("""const arm = setTimeout, disarm = clearTimeout, held = new Map();
            let time = 0, lastId = 0;
            window.setTimeout = (call, delay) => {
                if (delay < 1000) return arm(call, delay);
                if (call !== refresh) held.set(--lastId, {call, due: time + delay});
                return call === refresh ? 0 : lastId;
            };
            window.clearTimeout = id => held.delete(id) || disarm(id);
            window.advance = seconds => {
                time += 1000 * seconds;
                for (const [id, {call, due}] of held) if (due <= time) held.delete(id), call();
            };
            return refresh()""")

    def advance(self, seconds):
        self.run("advance(arguments[0])", seconds)

    def activate(self):
        self.driver.switch_to.window(self._window)

    def run(self, script, *arguments):
        return self.driver.execute_script(script, *arguments)

    def refresh(self):
        """Load the data now, instead of waiting for the page's timer."""
        self.run("return refresh()")

    def until(self, condition, what=""):
        """Refresh the page until `condition` returns a true value, and return that value."""
        try:
            return until(lambda: condition() or self.refresh() or condition(), what, interval=0.1)
        except AssertionError as error:
            raise AssertionError(f"{error}\nThe page shows:\n{self.text('body')[:3000]}") from None

    def texts(self, selector):
        return self.run("return [...document.querySelectorAll(arguments[0])].map(one => one.innerText)", selector)

    def text(self, selector):
        return "\n".join(self.texts(selector))

    def rows(self, table):
        """Return the cells of each row, read atomically."""
        script = "return [...document.querySelectorAll(arguments[0])].map(row => [...row.cells].map(c => c.innerText))"
        return self.run(script, f"#{table} tbody tr")

    def jobs(self):
        """Return the state of each displayed job, in the order of the page."""
        script = """return [...document.querySelectorAll(".job")]
            .map(job => [job.querySelector(".toggle").textContent, job.querySelector(".state").textContent])"""
        return dict(self.run(script))

    def fact(self, label):
        return self.text(f'[data-key="{label}"] > dd')

    def sections(self):
        return self.run("return [...document.querySelectorAll('section')].map(section => section.id)")

    def find(self, selector):
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def click(self, selector, text=None):
        """Click the first element with the selector and the text. A click by position could miss after a refresh."""
        script = """const [selector, text] = arguments;
            [...document.querySelectorAll(selector)].find(one => text === null || one.textContent === text).click()"""
        self.run(script, selector, text)

    def press(self, *keys):
        webdriver.ActionChains(self.driver, duration=0).send_keys(*keys).perform()

    def focused(self):
        return self.driver.switch_to.active_element

    def resize(self, width, height=900):
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def overflow(self):
        """Return the number of elements that extend beyond the right edge of the window."""
        return self.run("""return [...document.querySelectorAll("body *")]
            .filter(one => one.getBoundingClientRect().right > document.documentElement.clientWidth).length""")


class _Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True  # the browser keeps idle connections open


class _Handler(WSGIRequestHandler):
    def log_message(self, *arguments):
        pass


@contextmanager
def serving(app, port=None):
    """Serve a WSGI application on loopback, and yield its origin."""
    with _Server(("127.0.0.1", port or free_port()), _Handler) as server:
        server.set_app(app)
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@contextmanager
def serving_asgi(app):
    """Serve an ASGI application on loopback, and yield its origin."""
    port = free_port()
    server = uvicorn.Server(uvicorn.Config(app, port=port, ws="none", loop="asyncio", log_config=None))
    thread = threading.Thread(target=server.run)
    thread.start()
    try:
        until(lambda: server.started, "uvicorn listens")
        yield f"http://127.0.0.1:{port}"
    finally:
        server.should_exit = True
        thread.join()


def run_job(worker, name, key, *, ago, took, error=None):
    """Run a job that started `ago` seconds ago and ran for `took` seconds."""
    clock = [time.time() - ago]

    @worker.once(name, key=key, retry=0)
    def job():
        clock[0] += took
        if error:
            raise error

    with pytest.MonkeyPatch.context() as patch, suppress(OSError):
        patch.setattr(caller_of(worker).running_loop(), "wall_clock", lambda: clock[0])
        job()


def store_schedule(worker, name, when, tz, seconds):
    """Write the key of a schedule that is due in `seconds`. A declared schedule would run instead of being overdue."""
    timetable, now = Timetable(when, tz), time.time()
    value = {"when": timetable.when, "tz": tz, "since": 0, "next": now + seconds, "renewed": now}
    worker.config.put(timetable.path(name), value, timeout=MAX_WAIT)
