"""A plausible but wrong use of the API either works, or fails with an error that shows the correct use."""

import asyncio
import functools
import inspect
import re
import subprocess
import sys
import textwrap
import threading
from contextlib import AbstractContextManager
from typing import get_type_hints

import pytest

import coord
import coord.aio
from support.waiting import MAX_WAIT, until


@pytest.fixture(params=["sync", "aio"])
def here(request):
    node = coord.Node(registry=None)
    return node if request.param == "sync" else coord.aio.Coordinator(node)


@pytest.mark.filterwarnings("ignore:.*is not a coroutine function")
@pytest.mark.parametrize(
    ("guess", "error", "hint"),
    [
        ("coord.schedule", AttributeError, "here.schedule"),
        ("coord.config", AttributeError, "here.config"),
        ("coord.get", AttributeError, "here.config.get"),
        ("here.get", AttributeError, "here.config.get"),
        ("here.set", AttributeError, "here.config.put"),
        ("here.close", AttributeError, "here.stop()"),
        ("here.schedule(print)", TypeError, '@here.schedule("name", '),
        ("here.schedule('0 2 * * *')", TypeError, '@here.schedule("name", '),
        ("here.schedule('x', every=60)", TypeError, '@here.schedule("name", '),
        ("here.once(print, period='day')", TypeError, '@here.once("name", key='),
        ("here.leader_only(print)", TypeError, '@here.leader_only("name")'),
        ("here.locked()", TypeError, '@here.locked("name")'),
        ("here.locked(print)()", TypeError, '@here.locked("name")'),
        ("here.locked(print)(7)", TypeError, '@here.locked("name")'),
        ("here.on_leader()", TypeError, "`@here.on_leader`"),
        ("here.on_leader('x')", TypeError, "`@here.on_leader`"),
    ],
)
def test_the_error_shows_the_correct_use(here, guess, error, hint):
    with pytest.raises(error, match=re.escape(hint)):
        eval(guess, {"coord": coord, "here": here})


def test_a_plain_with_statement_on_an_async_handle():
    there = coord.aio.Node(registry=None)
    for handle in (there, there.lock("x"), there.election("x").lead(), there.config.transaction(), there.party("x")):
        assert not hasattr(handle, "__enter__") and not isinstance(handle, AbstractContextManager)
        with pytest.raises(TypeError, match="async with"), handle:
            pass


def test_a_django_template_reads_the_attributes_of_a_handle():
    code = """
        import coord
        from django.template import Context, Engine
        print(Engine().from_string("{{ lock.name }}").render(Context({"lock": coord.Node().lock("x")}, use_l10n=False)))
    """
    assert subprocess.check_output([sys.executable, "-c", textwrap.dedent(code)], text=True, timeout=MAX_WAIT) == "x\n"


@pytest.mark.parametrize(
    ("guess", "name"), [("alive", "why_not_alive"), ("ready", "why_not_ready"), ("leads", "why_not_raft_leader")]
)
def test_a_health_check_that_sounds_like_a_condition_names_the_real_one(here, guess, name):
    health = here.health()
    with pytest.raises(
        AttributeError, match=rf"no method {guess}\(\)\. Call {name}\(\), which returns an empty string"
    ):
        getattr(health, guess)
    assert callable(getattr(health, name))
    with pytest.raises(AttributeError, match="object has no attribute 'unknown'"):
        _ = health.unknown


def test_hints_make_nothing_callable(here):
    handles = here, here.lock("x"), here.election("x"), here.shards("x", count=1)
    assert not any(map(callable, handles))


def test_hints_do_not_create_attributes(here):
    assert not any(hasattr(owner, name) for owner in (coord, here) for name in ("get", "close", "unknown"))
    assert not hasattr(coord, "lock")


def run(code, directory):
    done = subprocess.run([sys.executable, "-c", code], cwd=directory, capture_output=True, text=True, timeout=MAX_WAIT)
    assert done.returncode == 0, done.stderr


def test_subpackages_need_an_import(tmp_path):
    code = """
        import sys, coord
        try:
            coord.aio
        except AttributeError as error:
            assert "import coord.aio" in str(error)
        assert not hasattr(coord, "aio") and "asyncio" not in sys.modules
        from coord import aio
        assert coord.aio is aio
    """
    run(textwrap.dedent(code), tmp_path)


def test_the_help_text_starts_with_an_example_that_runs(tmp_path):
    example = re.match(r".*\n\n((?:    .*\n|\n)+)", coord.__doc__)[1]
    run(textwrap.dedent(example), tmp_path)
    assert (tmp_path / "data").exists()


def test_hooks_may_omit_their_parameters():
    calls = []

    def transparent(fn):
        return functools.wraps(fn)(lambda *arguments: fn(*arguments))

    def consuming(fn):
        return functools.wraps(fn)(lambda leadership: fn())

    with coord.Node(registry=None) as here:
        here.on_leader(lambda: (yield calls.append("plain")))
        hooks = {
            "transparent": transparent(lambda: calls.append("transparent")),
            "consuming": consuming(lambda: calls.append("consuming")),
            "optional": lambda leadership=None: calls.append(leadership.name),
        }
        for name, hook in hooks.items():
            election = here.election(name)
            election.on_elected(hook)
            election.on_revoked(lambda: None)
            election.volunteer()
        until(lambda: len(calls) == 4, "the hooks")
        assert set(calls) == {"plain", *hooks}
        election, elected, revoked = here.election("x"), threading.Event(), threading.Event()
        assert election.on_elected(elected.set) == elected.set
        election.on_revoked(revoked.set)
        election.volunteer()
        assert elected.wait(MAX_WAIT)
        election.resign()
        assert revoked.wait(MAX_WAIT)


def test_async_hooks_may_omit_their_parameters():
    async def main():
        elected, revoked = asyncio.Event(), asyncio.Event()
        async with coord.aio.Node(registry=None) as here:

            @here.on_leader
            async def lead():
                elected.set()
                await asyncio.Future()

            election = here.election("x")

            @election.on_revoked
            async def end():
                revoked.set()

            await asyncio.wait_for(elected.wait(), MAX_WAIT)
            async with election.lead(MAX_WAIT):
                pass
            await asyncio.wait_for(revoked.wait(), MAX_WAIT)

    asyncio.run(main())


def test_the_types_of_jobs_work_in_annotations():
    for kind in (coord.Job, coord.aio.AsyncJob):
        assert kind[int].__origin__ is kind[int, [str]].__origin__ is kind
        for owner in (kind, coord.Coordinator, coord.aio.Coordinator):
            for name, method in inspect.getmembers(owner, inspect.isfunction):
                assert name.startswith("_") or "return" in get_type_hints(method)
