"""How a job's arguments, name, period key and result are handled."""

import enum
import functools
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import pytest

import coord
from coord._extensions.jobs.once import records
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def node() -> Iterator[coord.Node]:
    with Group(virtual=True, seed=3) as group:
        yield group.leader()


def states(node: coord.Node) -> dict[tuple[str, str], str]:
    return {(record.name, record.key): record.state for record in records(node.config)}


def traced(fn: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(fn)
    def wrapper(*arguments: Any, **keywords: Any) -> Any:
        return fn(*arguments, **keywords)

    return wrapper


async def coroutine() -> None: ...


def generator() -> Iterator[None]:
    yield


async def async_generator() -> AsyncIterator[None]:
    yield


class AsyncCallable:
    async def __call__(self) -> None: ...


def test_arguments_are_bound_as_the_signature_shows(node: coord.Node) -> None:
    @node.once("report", key="monday")
    def report(key: str, region: str, hold: coord.Hold, *rest: int, name: str = "") -> Any:
        return key, region, hold.name, rest, name

    assert list(inspect.signature(report).parameters) == ["region", "rest", "name"]
    assert report("eu", 1, 2, name="n") == ("monday", "eu", "once:report", (1, 2), "n")
    assert report.run(region="us", key="sunday").result == ("sunday", "us", "once:report", (), "")


def test_wrong_arguments_do_not_use_an_attempt(node: coord.Node) -> None:
    job = node.once("report", key="monday", attempts=1)(lambda region: region)
    with pytest.raises(TypeError, match="region"):
        job()
    assert job("eu") == "eu"


def test_methods_of_every_kind_are_jobs(node: coord.Node) -> None:
    class Billing:
        @node.once("method", key="1")
        def method(self, key: str, amount: int) -> Any:
            return self, key, amount

        @node.once("class", key="1")
        @classmethod
        def of_class(cls, key: str, amount: int) -> Any:
            return cls, key, amount

        @node.once("static", key="1")
        @staticmethod
        def static(key: str, amount: int) -> Any:
            return None, key, amount

    billing = Billing()
    for job, target in ((billing.method, billing), (billing.of_class, Billing), (billing.static, None)):
        assert job(5) == (target, "1", 5)
        assert job.run(5) == coord.JobRun("done", "1")
        assert job.run(6, key="2") == coord.JobRun("ran", "2", (target, "2", 6))
    assert Billing.method.run(billing, 7, key="3").result == (billing, "3", 7)
    assert billing.method.run(billing, 8, key="4").result == (billing, "4", 8)


@pytest.mark.parametrize("fn", [coroutine, generator, async_generator])
def test_a_hidden_coroutine_or_generator_is_a_failure(node: coord.Node, fn: Callable[[], Any]) -> None:
    with pytest.raises(TypeError, match="instead of finishing its work"):
        node.once("report", key="monday")(traced(fn))()
    assert states(node) == {("report", "monday"): "failed"}
    with pytest.raises(TypeError, match=r"once\(key=\.\.\.\) returned"):
        node.once("other", key=traced(fn))(lambda: None)()


@pytest.mark.parametrize("fn", [coroutine, generator, async_generator, AsyncCallable()])
def test_a_visible_coroutine_or_generator_is_rejected(node: coord.Node, fn: Any) -> None:
    with pytest.raises(TypeError, match="would not run its body"):
        node.once("report", key="monday")(fn)
    with pytest.raises(TypeError, match="would not run its body"):
        node.once("report", key=fn)


def test_a_callable_name_selects_the_job_of_each_call(node: coord.Node) -> None:
    @node.once(lambda tenant: f"bill/{tenant}", key="monday")
    def bill(tenant: str, hold: coord.Hold, amount: int = 1) -> Any:
        return hold.name, bill.run("b").outcome if tenant == "a" else None

    assert bill("a", amount=2) == ("once:bill/a", "ran")
    assert [bill.run(tenant=tenant).outcome for tenant in "abc"] == ["done", "done", "ran"]
    with pytest.raises(coord.ConfigurationError, match="job name"):
        bill("x" * 200)
    with pytest.raises(TypeError, match="the job name must be a str"):
        node.once(lambda tenant: tenant, key="monday")(lambda tenant: None)(7)


def test_a_template_is_refused(node: coord.Node) -> None:
    with pytest.raises(TypeError, match="is not formatted"):
        node.once("bill/{tenant}", key="monday")(lambda tenant: tenant)
    node.once("{billing}/all", key="monday")(lambda tenant: tenant)


def test_a_str_subclass_is_its_plain_value(node: coord.Node) -> None:
    words: Any = enum.Enum("Words", {"REPORT": "report", "MONDAY": "monday"}, type=str)
    assert node.once(words.REPORT, key=words.MONDAY)(lambda key: f"{key}")() == "monday"
    for name, key in (("report", "monday"), (lambda: words.REPORT, lambda: words.MONDAY)):
        job = node.once(name, key=key)(lambda: None)
        assert job.run() == job.run(key=words.MONDAY) == coord.JobRun("done", "monday")
    assert states(node) == {("report", "monday"): "done"}


def test_a_function_that_releases_its_hold_gets_an_error(node: coord.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    @node.once("report", key="monday")
    def report(hold: coord.Hold) -> None:
        hold.release()
        monkeypatch.setattr(hold.lost, "wait", lambda seconds: pytest.fail("waits for a released hold to return"))

    with pytest.raises(coord.LockLost, match="released"):
        report()
