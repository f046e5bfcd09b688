"""`wrap_work`, and the context in which background work runs and its failures are reported."""

import asyncio
import logging
import queue
import threading
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import ContextVar, copy_context
from pathlib import Path

import pytest

import coord
import coord.aio
from coord._lifecycle.serving import KitMode
from coord._logs import logs
from support.fork_server import run_forked
from support.waiting import MAX_WAIT, until

PROGRAMS = Path(__file__).with_name("programs")
KINDS = {"schedule": "schedule", "on_elected": "election", "on_revoked": "election", "shard": "shard"}
#: "lambda" is a regular function that returns a coroutine.
STYLES = ["sync", "async", "lambda"]
each_kind = pytest.mark.parametrize("kind", KINDS)
each_style = pytest.mark.parametrize("style", STYLES)

tag: ContextVar[str] = ContextVar("tag", default="")
scope: ContextVar[str] = ContextVar("scope", default="")


class Application:
    """A node with an event loop on another thread."""

    def __init__(self, node, loop):
        async def wrap():
            return coord.aio.Coordinator(node)

        self.node, self.loop = node, loop
        self.aio = asyncio.run_coroutine_threadsafe(wrap(), loop).result(MAX_WAIT)

    def function(self, style, body):
        """Return the handle for `style`, and a function of that style that calls `body`."""

        async def coroutine(*arguments):
            await asyncio.sleep(0)
            body()

        if style == "sync":
            return self.node, lambda *arguments: body()
        return self.aio, coroutine if style == "async" else lambda *arguments: coroutine()

    def start(self, kind, style, body):
        """Have `body` called as background work or as a callback. It may be called repeatedly."""
        here, function = self.function(style, body)
        if kind == "schedule":
            here.schedule("w", 1, retry=3600)(function)
        elif kind == "shard":
            here.shards("w", count=1).on_assigned(function)
        elif kind == "watch":
            self.watch = here.config.watch("k", callback=function)
            self.node.config["k"] = 1
        elif kind == "observe":
            self.election = here.election("w")
            self.observation = self.election.observe(callback=function)
            self.election.volunteer()
        else:
            election = here.election("w")
            getattr(election, kind)(function)
            election.volunteer()
            if kind == "on_revoked":
                until(lambda: election.is_leader)
                getattr(election, "sync", election).resign()


@pytest.fixture
def application():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        with coord.Node(registry=None) as node:
            yield Application(node, loop)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.fixture
def failures():
    """Collect the exception of each error record, with the variables that its handler sees."""
    found = []

    class Handler(logging.Handler):
        def emit(self, record):
            if record.exc_info:
                found.append((record.exc_info[1], tag.get(), scope.get()))

    logs.flush(MAX_WAIT)
    logs._writer._repeats.clear()
    logging.getLogger("coord").addHandler(handler := Handler())
    yield found
    logging.getLogger("coord").removeHandler(handler)


def place():
    try:
        return asyncio.current_task()
    except RuntimeError:
        return threading.current_thread()


@each_style
@each_kind
def test_wrappers_nest_around_the_function(application, kind, style):
    events, places = [], []

    def wrapper(name):
        @contextmanager
        def wrap(work):
            events.append((name, work))
            places.append(place())
            token = scope.set(scope.get() + name)
            yield
            scope.reset(token)
            events.append(name)

        return wrap

    first = wrapper("a")
    assert application.node.wrap_work(first) is first
    application.aio.wrap_work(wrapper("b"))
    application.aio.wrap_work(first)
    application.start(kind, style, lambda: (events.append(scope.get()), places.append(place()), None)[-1])
    until(lambda: "a" in events)
    work = coord.Work(KINDS[kind], "w")
    assert events[:5] == [("a", work), ("b", work), "ab", "b", "a"]
    assert (places[0] is places[2]) == (style != "lambda")


@each_style
@each_kind
def test_a_failure_is_reported_once_in_its_context_and_cannot_be_suppressed(application, failures, kind, style):
    errors, seen = [], []

    @application.node.wrap_work
    @contextmanager
    def swallow(work):
        token = scope.set("open")
        try:
            yield
        except KeyError as error:
            seen.append(error)
        scope.reset(token)

    def fail():
        tag.set("acme")
        errors.append(KeyError(len(errors)))
        raise errors[-1]

    application.start(kind, style, fail)
    until(lambda: seen)
    if kind == "schedule":
        records = lambda: [record for _, record in application.node.config.items("coord/once/w/")]  # noqa: E731
        until(lambda: any(record["state"] == "failed" for record in records()))
    else:
        until(lambda: application.node._caller.loop.engine.counters.hook_errors)
    application.node.stop()
    logs.flush(MAX_WAIT)
    assert seen[0] is errors[0]
    assert [failure for failure in failures if failure[0] is errors[0]] == [(errors[0], "acme", "open")]


@pytest.mark.parametrize("style", ["sync", "async"])
@pytest.mark.parametrize("kind", ["watch", "observe"])
def test_a_callback_fails_in_its_own_context(application, failures, kind, style):
    inherited = []

    def fail():
        inherited.append(tag.get() + scope.get())
        tag.set("acme")
        raise KeyError(len(inherited))

    def request():
        scope.set("request")
        application.start(kind, style, fail)

    copy_context().run(request)
    until(lambda: failures)
    if kind == "watch":
        application.node.config["k"] = 2
    until(lambda: len(failures) >= 2 or (kind == "observe" and failures))
    assert {failure[1:] for failure in failures} == {("acme", "")}
    assert set(inherited) == {""}


def test_a_callback_does_not_inherit_the_context_of_the_request_that_provides_its_event_loop():
    seen = queue.SimpleQueue()

    async def callback(event):
        seen.put(scope.get())

    async def request(here):
        scope.set("request")
        await here.config.put("other", 1)
        return await asyncio.to_thread(seen.get, timeout=MAX_WAIT)

    with coord.Node(registry=None) as node:
        here = coord.aio.Coordinator(node)
        watch = here.config.watch("k", callback=callback)
        node.config["k"] = 1
        until(lambda: here._bridge.callbacks.busy)
        assert asyncio.run(request(here)) == ""
        del watch


@each_style
def test_a_hook_does_not_inherit_from_the_previous_hook(application, style):
    seen = []
    here, function = application.function(style, lambda: (seen.append(tag.get()), tag.set("acme"), None)[-1])
    election = here.election("leader")
    election.on_revoked(election.on_elected(function))  # both run on one thread
    election.volunteer()
    until(lambda: seen)
    getattr(election, "sync", election).close()
    until(lambda: len(seen) == 2)
    assert seen == ["", ""]


@pytest.mark.parametrize("style", ["sync", "async"])
@pytest.mark.parametrize("problem", ["enter", "exit", "asynchronous", "None"])
def test_a_faulty_wrapper_fails_the_run(application, failures, style, problem):
    calls = []

    @contextmanager
    def faulty():
        if problem == "exit":
            yield
        raise OSError(problem)

    @asynccontextmanager
    async def asynchronous():
        yield

    makers = {"asynchronous": asynchronous, "None": lambda: None}
    application.node.wrap_work(lambda work: makers.get(problem, faulty)())
    application.start("schedule", style, lambda: calls.append(1))
    until(lambda: any(record["state"] == "failed" for _, record in application.node.config.items("coord/once/w/")))
    error = until(lambda: failures)[0][0]
    assert problem in str(error) and isinstance(error, TypeError if problem in makers else OSError)
    assert bool(calls) == (problem == "exit")


@pytest.mark.parametrize("style", ["sync", "async"])
@pytest.mark.parametrize("kind", ["schedule", "on_elected", "shard"])
def test_no_function_starts_if_its_hold_ended_while_a_wrapper_was_entered(application, failures, kind, style):
    calls, entered, left, proceed = [], threading.Event(), queue.SimpleQueue(), threading.Event()

    @application.node.wrap_work
    @contextmanager
    def slow(work):
        entered.set()
        proceed.wait(MAX_WAIT)
        try:
            yield
        except coord.CoordError as error:
            left.put(error)
        else:
            left.put(None)

    application.start(kind, style, lambda: calls.append(1))
    assert entered.wait(MAX_WAIT)
    application.node.stop(timeout=0)
    until(lambda: not application.node._caller.loop.running)
    proceed.set()
    assert (left.get(timeout=MAX_WAIT) is None) == (kind != "schedule")
    assert not calls


def test_calls_of_the_application_are_not_wrapped(application):
    node, wrapped = application.node, []
    node._caller.serving.test_kit = KitMode.IN_MEMORY
    node.wrap_work(lambda work: nullcontext(wrapped.append(work)))

    def request():
        scope.set("request")
        return [
            node.schedule("s", "@yearly")(lambda: scope.get())(),
            node.once("o", key="k")(lambda: scope.get())(),
            node.election("e").run(lambda leadership: scope.get()),
            until(node.leader_only("l")(lambda: scope.get())),
        ]

    assert copy_context().run(request) == ["request"] * 4
    assert not wrapped


def generator(work):
    yield


async def async_generator(work):
    yield


async def coroutine_function(work):
    pass


@pytest.mark.parametrize(
    ("wrapper", "problem"),
    [
        (None, "not a function"),
        (contextmanager(generator)(None), "not a function"),
        (generator, "generator function"),
        (asynccontextmanager(async_generator), "asynchronous"),
        (coroutine_function, "asynchronous"),
        (contextmanager(lambda: (yield)), "one argument"),
        (lambda: nullcontext(), "one argument"),
    ],
)
def test_an_unusable_wrapper_is_rejected(wrapper, problem):
    with pytest.raises(TypeError, match=problem):
        coord.Node(registry=None).wrap_work(wrapper)


def test_a_blocked_log_handler_does_not_keep_a_failed_run_from_ending(application):
    release = threading.Event()

    class Blocked(logging.Handler):
        def handle(self, record):
            release.wait()

    application.node.wrap_work(lambda work: suppress(KeyError))
    logging.getLogger("coord").addHandler(handler := Blocked())
    try:
        application.start("schedule", "sync", lambda: {}["blocked"])
        until(lambda: any(record["state"] == "failed" for _, record in application.node.config.items("coord/once/w/")))
    finally:
        release.set()
        logging.getLogger("coord").removeHandler(handler)


def test_sentry_gets_the_tags_of_the_failed_function_and_none_of_the_request(tmp_path):
    pytest.importorskip("sentry_sdk")
    done = run_forked(PROGRAMS / "sentry_tags.py", tmp_path / "data")
    assert set(done.stdout.splitlines()) == {
        "job job=yes kind=schedule",
        "async-job async-job=yes kind=schedule",
        "hook hook=yes kind=election",
        "shard kind=shard shard=yes",
        "watch watch=yes",
    }, done.stderr


FORK = """
import contextlib, os, sys, threading, coord
here = coord.open(data_dir=sys.argv[1], registry=None, lazy=True, on_fork="attach")
wrapped = threading.Semaphore(0)
here.wrap_work(lambda work: contextlib.nullcontext(wrapped.release()))
here.on_leader(lambda leadership: (yield))
if pid := os.fork():
    sys.exit(os.waitpid(pid, 0)[1])
for _ in range(2):
    with here:
        print(wrapped.acquire(timeout=60))
"""


def test_wrappers_survive_forks_and_restarts(tmp_path):
    done = run_forked("-c", FORK, tmp_path / "data")
    assert done.stdout.split() == ["True", "True"], done.stderr
