"""An application that forks and restarts its handle. The test selects the deployment, and reads the log on stderr."""

import logging
import os
import queue
import sys
import threading
import traceback
import urllib.request

import coord
from support.waiting import MAX_WAIT, until

here = coord.from_env(data_dir="shared", name="web")
here.default_timeout = MAX_WAIT
logging.basicConfig()
logging.getLogger("coord.host").setLevel(logging.INFO)


@here.schedule("tick", 1)
def tick():
    here.config["served by"] = os.getpid()


def fork(function):
    if pid := os.fork():
        return pid
    try:
        function()
        here.stop()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def join(pid):
    assert os.waitpid(pid, 0)[1] == 0


def count():
    for _ in range(10):
        with here.lock("count"):
            here.config["count"] = here.config.get("count", 0, linearizable=True) + 1
    assert here.name == f"web-{os.getpid()}"


def serve():
    assert "served by" not in here.config
    here.start(MAX_WAIT)
    until(lambda: here.config.get("served by") == os.getpid(), "the scheduled job")


def watch_continues_from_the_fork():
    readable, writable = os.pipe()

    def child():
        os.read(readable, 1)
        here.config["w/key"] = 4
        assert [next(watch).value for _ in range(3)] == [2, 3, 4]

    with here.config.watch("w/", conflate=False, timeout=MAX_WAIT) as watch:
        here.config["w/key"] = 1
        assert next(watch).value == 1
        here.config["w/key"] = 2
        pid = fork(child)
        here.config["w/key"] = 3
        os.write(writable, b"x")
        join(pid)
        assert [next(watch).value for _ in range(3)] == [2, 3, 4]


def forks_and_restarts():
    join(fork(count))  # before the parent's first use
    events = queue.SimpleQueue()
    here.config.watch("signal", callback=events.put, conflate=False)

    def child():
        assert here.lock("parent").acquire(blocking=False) is None
        count()
        here.config["signal"] = os.getpid()
        until(lambda: events.get(timeout=MAX_WAIT).value == os.getpid(), "the inherited watch")

    with here.lock("parent") as hold:
        children = [fork(child), fork(child)]
        count()
        for pid in children:
            join(pid)
        hold.check()
    assert {events.get(timeout=MAX_WAIT).value for _ in children} == set(children)
    watch_continues_from_the_fork()
    join(fork(here.stop))
    join(fork(serve))
    count()
    here.stop()
    with here:
        count()
        join(fork(count))
        print(here.config.get("count", linearizable=True))


def scrape():
    try:
        with urllib.request.urlopen(
            f"http://127.0.0.1:{os.environ['COORD_METRICS']}/metrics", timeout=MAX_WAIT
        ) as page:
            return page.read().decode()
    except OSError:
        return ""


def shares_the_metrics_port():
    def child():
        count()
        assert f'node="web-{os.getppid()}"' in scrape()
        here.config["attached"] = True
        until(lambda: f'node="{here.name}"' in scrape(), "the child takes over the port")

    count()
    pid = fork(child)
    until(lambda: here.config.get("attached"), "the child attaches")
    here.stop()
    join(pid)


def checks_its_health():
    def is_healthy():
        results.append(not unhealthy.is_set())
        return results[-1]

    def loses_and_regains_the_session():
        until(lambda: checked.session.state == "VALID", "a session")
        unhealthy.set()
        until(lambda: False in results, "a failed check")
        until(lambda: checked.session.state != "VALID", "the end of the lease")
        unhealthy.clear()
        until(lambda: checked.session.state == "VALID", "the recovery")

    def run():
        checked.start(MAX_WAIT)
        loses_and_regains_the_session()
        checked.stop()

    os.environ["COORD_OPTIONS"] = "session_ttl=2 heartbeat=0.05 election_timeout=[0.3,0.6]"
    unhealthy = threading.Event()
    results = []
    checked = coord.from_env(mode="process", healthcheck=is_healthy)
    checked.start(MAX_WAIT)
    pid = fork(run)
    checked.stop()
    run()
    join(pid)


globals()[sys.argv[1]]()
