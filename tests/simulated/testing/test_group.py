"""`coord.testing.Group`: fault injection in virtual time, and the errors for misuse."""

from collections.abc import Callable
from typing import Any

import pytest

import coord
from coord.testing import QUICK, Group
from simulated.testing.group_cases import GroupCases

pytestmark = pytest.mark.quick


@pytest.fixture
def virtual() -> bool:
    return True


class TestGroup(GroupCases):
    """`tests/real/testing/test_with_threads.py` repeats these tests with threads."""


def misuses() -> list[tuple[str, Callable[[Group], Any], type[Exception], str]]:
    outsider = coord.Node("zz")

    def killed_twice(group: Group) -> None:
        group.kill("a")
        group.kill("a")

    def pause_killed(group: Group) -> None:
        group.kill("a")
        group.pause("a")

    def paused_twice(group: Group) -> None:
        group.pause("a")
        group.pause("a")

    def closed(group: Group) -> None:
        group.close()
        group.kill("a")

    def pause_stopped(group: Group) -> None:
        group["a"].stop()
        group.pause("a")

    return [
        ("index", lambda group: group["zz"], KeyError, "no member 'zz' in this group. Its members are a, b, c"),
        ("kill unknown", lambda group: group.kill("zz"), KeyError, "no member 'zz'"),
        ("kill outsider", lambda group: group.kill(outsider), KeyError, "no member 'zz'"),
        ("kill twice", killed_twice, RuntimeError, r"'a' cannot be killed .*it was killed.*Call restart\('a'\) first"),
        ("restart running", lambda group: group.restart("a"), RuntimeError, "'a' while it is running"),
        ("pause killed", pause_killed, RuntimeError, "'a' cannot be paused"),
        ("pause stopped", pause_stopped, RuntimeError, "'a' cannot be paused because .* stopped"),
        ("pause twice", paused_twice, RuntimeError, "'a' is already paused"),
        ("resume", lambda group: group.resume("a"), RuntimeError, "'a' is not paused"),
        ("cut self", lambda group: group.cut("a", "a"), ValueError, "Pass two different members"),
        ("cut unknown", lambda group: group.cut("a", "zz"), KeyError, "no member 'zz'"),
        ("partition twice", lambda group: group.partition("a", ["a", "b"]), ValueError, "'a' is listed twice"),
        ("partition none", lambda group: group.partition(), ValueError, "one side"),
        ("partition all", lambda group: group.partition("abc"), KeyError, "no member 'abc'"),
        ("loss", lambda group: setattr(group, "loss", 1.5), ValueError, "loss must be .* got 1.5"),
        ("delay", lambda group: setattr(group, "delay", -1), ValueError, "delay must be .* got -1"),
        ("start", lambda group: group.start(), RuntimeError, "started already"),
        ("closed", closed, RuntimeError, "closed. Create a new one"),
    ]


@pytest.mark.parametrize(("misuse", "kind", "text"), [row[1:] for row in misuses()], ids=[row[0] for row in misuses()])
def test_misuse_raises(group: Group, misuse: Callable[[Group], Any], kind: type[Exception], text: str) -> None:
    with pytest.raises(kind, match=text):
        misuse(group)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"members": 4}, "members must be an odd number from 1 to 25, got 4"),
        ({"members": 0}, "members must be .* got 0"),
        ({"names": "abc"}, "names must be a sequence of names"),
        ({"names": ["a", "a", "b"]}, "different names"),
        ({"names": ["a", "b", "c"], "members": 5}, "Pass either members or names"),
        ({"options": {"q": QUICK}}, "'q', which is not a member"),
        ({"loss": 2}, "loss must be .* got 2"),
        ({"delay": float("nan")}, "delay must be .* got nan"),
        ({"trace": print, "virtual": False}, "only with virtual=True"),
    ],
)
def test_invalid_arguments_raise(virtual: bool, arguments: dict[str, Any], text: str) -> None:
    with pytest.raises(ValueError, match=text):
        Group(**{"virtual": virtual, **arguments})


def test_the_trace_includes_register_messages() -> None:
    said: list[str] = []
    with Group(virtual=True, trace=said.append) as group:
        group["a"].register("r").set(1)
        assert group["b"].register("r").get() == 1
    assert any("PaxosMessages" in line for line in said)


def test_before_the_start(virtual: bool) -> None:
    group = Group(virtual=virtual)
    with pytest.raises(RuntimeError, match="not started"):
        group["a"]
    group.close()
    with pytest.raises(RuntimeError, match="closed"):
        group.start()
