"""Reports the test runs of unittest and doctest to `suite_run`, as coord's plugin does for pytest.

Neither module has plugins or events, so this one wraps the public functions that every runner calls. It does not import
them, because that is slow, and some programs take a loaded unittest as a sign of tests.
"""

import os
import threading
from collections.abc import Callable
from functools import wraps
from types import CodeType, ModuleType
from typing import Any

from coord._platform import import_hooks, running_calls
from coord._process import frameworks, suite_run

#: By module, the functions whose outermost call is a test run, each after its class if it has one. `unittest.main` also
#: loads the tests, and `testmod` runs all docstrings. `doctest.testfile` inspects its caller, so it is not wrapped.
_RUNNERS = {
    "unittest": (("TestProgram", "__init__"), ("TestSuite", "run")),
    "doctest": (("", "testmod"), ("DocTestRunner", "run")),
}

#: The code of the functions that have been wrapped.
_codes: list[CodeType] = []


def watch() -> None:
    """Follow the test runs of this process from now on, including one whose test is importing coord."""
    import_hooks.after_import(_RUNNERS, _wrap_runners)
    if _codes and _may_begin() and running_calls.after_outermost(_codes, _end):
        _begin()


def _wrap_runners(module: ModuleType) -> None:
    for class_name, name in _RUNNERS.get(module.__name__, ()):
        owner = getattr(module, class_name, None) if class_name else module
        function: Any = getattr(owner, name, None)
        if hasattr(function, "__code__"):  # the application may have its own module with this name
            _codes.append(function.__code__)
            setattr(owner, name, _as_test_run(function))


def _as_test_run(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def run(*arguments: Any, **keywords: Any) -> Any:
        if not _may_begin():
            return function(*arguments, **keywords)
        try:
            _begin()
            return function(*arguments, **keywords)
        finally:
            _end()

    return run


def _may_begin() -> bool:
    # If a program runs tests on another thread, its main thread continues with the real work.
    return threading.current_thread() is threading.main_thread() and not frameworks.is_test_run()


def _begin() -> None:
    frameworks.is_standard_run = True
    os.environ[suite_run.RUN_VARIABLE] = "1"
    suite_run.begin()


def _end() -> None:
    frameworks.is_standard_run = False
    os.environ.pop(suite_run.RUN_VARIABLE, None)
    suite_run.end()
