"""A watch with a callback can outlast an outage, whether that fails the coordinator's start or the subscription."""

import asyncio
import os
from queue import SimpleQueue

import pytest

import coord
import coord.aio
from coord._features.config import retrying
from coord._lifecycle import start_threads
from coord._logs import logs
from coord._platform import forks
from coord._process import frameworks
from coord.errors import HandshakeFailed
from support.waiting import MAX_WAIT, until


class Outage:
    """Makes one step of a coordinator raise `error`, until that is set to None."""

    def __init__(self, here, step, monkeypatch):
        self.here = here
        self.error = coord.Unavailable("the store is away")
        self.attempts = 0
        self.events = SimpleQueue()
        self.ends = SimpleQueue()
        self.arguments = {"callback": lambda event: self.events.put(event.key), "on_end": self.ends.put}
        if step == "subscription":
            here.start()
        owner = type(here._caller.view) if step == "subscription" else here._caller.lifecycle.backend
        name = "watch" if step == "subscription" else "begin_lifetime"
        original = getattr(owner, name)

        def attempt(*arguments):
            self.attempts += 1
            if (error := self.error) is None:
                return original(*arguments)
            if step == "subscription":
                original(*arguments)  # a subscription that times out may already have received keys
            raise error

        monkeypatch.setattr(owner, name, attempt)

    def await_retries(self):
        enough = self.attempts + 2
        until(lambda: self.attempts >= enough, "further attempts")

    def check_recovery(self):
        self.await_retries()
        self.error = None
        assert self.events.get(timeout=MAX_WAIT) == "flags/old"
        self.here.config["flags/new"] = True
        assert self.events.get(timeout=MAX_WAIT) == "flags/new"


@pytest.fixture(params=["start", "subscription"])
def outage(request, directory, monkeypatch):
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 0.01)
    monkeypatch.setattr(retrying, "_PAUSE_SECONDS", 0.01)
    with coord.from_env(data_dir=directory, registry=None) as owner:
        owner.config["flags/old"] = True
        here = coord.from_env(data_dir=directory, registry=None)
        yield Outage(here, request.param, monkeypatch)
        here.stop()


def use(outage, form, then, **keywords):
    """Open a watch in the given form, and call `then(watch)` while any event loop keeps running."""
    if form == "sync":
        return then(outage.here.config.watch("flags/", **outage.arguments, **keywords))

    async def main():
        here = coord.aio.Coordinator(outage.here)
        try:
            watch = here.config.watch("flags/", **outage.arguments, **keywords)
            if form == "entered":
                await watch.__aenter__()
            await asyncio.to_thread(then, watch)
        finally:
            await here.stop()

    return asyncio.run(main())


RETRYING = pytest.mark.parametrize(("form", "retry"), [("sync", True), ("entered", True), ("not awaited", False)])


@RETRYING
def test_the_watch_opens_when_the_group_is_back(outage, caplog, form, retry):
    def then(watch):
        outage.check_recovery()
        assert not watch.closed
        watch.close()
        assert outage.ends.get(timeout=MAX_WAIT) is None

    use(outage, form, then, retry=retry)
    logs.flush(MAX_WAIT)
    assert caplog.text.count("the watch on 'flags/' is not open yet") == 1


@RETRYING
@pytest.mark.parametrize("cause", ["close", "stop", "permanent error"])
def test_on_end_receives_the_end_of_the_retries(outage, form, retry, cause):
    def then(watch):
        outage.await_retries()
        if cause == "permanent error":
            outage.error = HandshakeFailed("the key is wrong")
        else:
            (watch.close if cause == "close" else outage.here.stop)()
        expected = {"close": type(None), "stop": coord.ClosedError, "permanent error": HandshakeFailed}[cause]
        assert type(outage.ends.get(timeout=MAX_WAIT)) is expected
        until(lambda: watch.closed)

    use(outage, form, then, retry=retry)
    assert outage.events.empty()
    assert outage.ends.empty()


@pytest.mark.parametrize("form", ["sync", "entered"])
def test_a_permanent_error_of_the_first_attempt_is_raised(outage, form):
    outage.error = HandshakeFailed("the key is wrong")
    with pytest.raises(HandshakeFailed):
        use(outage, form, print, retry=True)
    assert outage.ends.empty()


def test_on_end_receives_that_error_if_the_watch_is_not_awaited(outage):
    def then(watch):
        assert isinstance(outage.ends.get(timeout=MAX_WAIT), HandshakeFailed)

    outage.error = HandshakeFailed("the key is wrong")
    use(outage, "not awaited", then, retry=True)


@pytest.mark.parametrize("form", ["sync", "entered"])
@pytest.mark.parametrize("is_loading", [False, True])
def test_without_the_argument_an_error_names_it_while_a_server_loads(outage, monkeypatch, form, is_loading):
    """The watch waits for the group in most servers, but not in a lifespan under uvicorn alone."""
    monkeypatch.setattr(outage.here._caller.serving, "is_in_lifespan_startup", is_loading)
    with pytest.raises(coord.Unavailable, match="the store is away") as caught:
        use(outage, form, print)
    assert ("retry=True" in str(caught.value)) == is_loading
    assert "retry=True" not in str(outage.error)


@pytest.mark.parametrize("form", ["sync", "entered"])
def test_a_permanent_error_does_not_suggest_the_argument(outage, monkeypatch, form):
    """`retry=True` would not help, because it raises a permanent error too."""
    monkeypatch.setattr(frameworks, "is_loading", lambda: True)
    outage.error = HandshakeFailed("the key is wrong")
    with pytest.raises(HandshakeFailed, match="the key is wrong") as caught:
        use(outage, form, print)
    assert "retry=True" not in str(caught.value)


def test_invalid_arguments_are_rejected_before_the_first_attempt(outage):
    for config in outage.here.config, coord.aio.Coordinator(outage.here).config:
        with pytest.raises(ValueError, match="without a callback"):
            config.watch("flags/", retry=True)
        with pytest.raises(ValueError, match="from_revision"):
            config.watch("flags/", callback=print, from_revision=0, retry=True)
    assert outage.attempts == 0


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_both_sides_of_a_fork_continue_the_retries(outage, monkeypatch):
    monkeypatch.setattr(forks, "SETTLE_SECONDS", 0.01)
    outage.here.config.watch("flags/", **outage.arguments, retry=True)
    if (child := os.fork()) == 0:
        try:
            outage.await_retries()
            outage.error = None
            os._exit(outage.events.get(timeout=MAX_WAIT) != "flags/old")
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    outage.check_recovery()


@pytest.mark.parametrize("form", ["sync", "async"])
def test_further_watches_do_not_wait_for_a_known_outage(outage, form, caplog):
    first = SimpleQueue()
    outage.here.config.watch("flags/o", callback=first.put, retry=True)
    outage.error = coord.Unavailable("the error of another attempt")

    def check(watch):
        until(lambda: len(warnings()) == 2, "the second watch's warning")
        assert "the store is away" in warnings()[1]
        outage.check_recovery()
        assert first.get(timeout=MAX_WAIT).key == "flags/old"

    def warnings():
        return [message for message in caplog.messages if "is not open yet" in message]

    use(outage, form, check, retry=True)
