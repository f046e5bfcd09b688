"""The private names of the standard library that coord uses still behave as coord expects."""

import argparse
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, nullcontext

import pytest

from coord._platform import scopes
from coord._process import exit_threads
from coord.cli import completion
from coord.cli.parser import actions_of
from support.internals import relies_on
from support.waiting import until


def test_executors():
    is_idle, release = exit_threads._is_idle_executor, threading.Event()
    with relies_on("threading._register_atexit", exit_threads.before_executors_close):
        assert callable(threading._register_atexit)
    with relies_on("_threads_queues and _threads_wakeups", is_idle), ThreadPoolExecutor(1) as pool:
        worker = pool.submit(threading.current_thread).result()
        until(lambda: is_idle(worker))
        pool.submit(release.wait)
        try:
            until(lambda: is_idle(worker) is False)
        finally:
            release.set()
        assert is_idle(threading.current_thread()) is None


def test_argparse():
    parser = argparse.ArgumentParser(add_help=False)
    option, commands = parser.add_argument_group("group").add_argument("--option"), parser.add_subparsers()
    commands.add_parser("run", help="run it")
    with relies_on("ArgumentParser._actions", actions_of):
        assert actions_of(parser) == [option, commands]
    with relies_on("_SubParsersAction._choices_actions", completion._command_help):
        assert completion._command_help(commands) == {"run": "run it"}


@pytest.mark.parametrize("kind", [ExitStack, AsyncExitStack])
def test_exit_stack(kind):
    class Identify(nullcontext):
        def __enter__(self):
            return scopes.exit_stack_of(sys._getframe(1))

    stack = kind()
    with relies_on("ExitStack._exit_callbacks", scopes.exit_stack_of):
        contents = stack.enter_context(Identify())
        assert stack.pop_all().enter_context(Identify()) is contents
        assert stack.enter_context(Identify()) is not contents


def test_argparse_without_its_private_names():
    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers()
    commands.add_parser("run", help="run it")
    del parser._actions, commands._choices_actions
    assert completion._command_help(commands) == {"run": ""}
    with pytest.raises(SystemExit, match="Nothing was done"):
        actions_of(parser)
