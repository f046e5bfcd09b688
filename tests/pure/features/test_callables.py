"""Argument binding under the decorators, and the checks of functions and their results."""

import asyncio
import concurrent.futures
import functools
import inspect
import weakref
from collections.abc import Callable
from typing import Any

import pytest

from coord._features.callables import Decorated, Name, ignoring_arguments
from coord._features.usage.callbacks import check_ignored, check_result, check_sync


def decorator(name: Name = "name") -> Callable[[Any], Any]:
    """Inject "K" as `key` and "H" as `hold`. `run` returns the name and the result."""

    def decorate(fn: Any) -> Any:
        decorated = Decorated(fn, "decorator", ("key", "hold"), name)

        def run(*arguments: Any, **keywords: Any) -> Any:
            return decorated.prepare(arguments, keywords), decorated.call(arguments, keywords, key="K", hold="H")

        return decorated.wrap(lambda *arguments, **keywords: run(*arguments, **keywords)[1], run)

    return decorate


def passthrough(fn: Any) -> Any:
    return functools.wraps(fn)(lambda *arguments, **keywords: fn(*arguments, **keywords))


class CallableObject:
    def __call__(self, hold: str, a: int, b: int = 2) -> Any:
        return hold, a, b


@pytest.mark.parametrize(
    "fn",
    [
        lambda hold, a, b=2: (hold, a, b),
        lambda a, hold, b=2: (hold, a, b),
        lambda a, b=2, hold=None: (hold, a, b),
        lambda a, b=2, *, hold: (hold, a, b),
        lambda hold, a, key, b=2: (hold, a, b) if key == "K" else None,
        functools.partial(lambda first, hold, a, b=2: (hold, a, b), 0),
        passthrough(lambda hold, a, b=2: (hold, a, b)),
        CallableObject(),
        CallableObject().__call__,
    ],
)
def test_calls_follow_the_shown_signature(fn: Any) -> None:
    call = decorator()(fn)
    assert str(inspect.signature(call)) in ("(a, b=2)", "(a: int, b: int = 2) -> Any")
    assert call(1) == call(1, 2) == call(1, b=2) == call(b=2, a=1) == call(1, hold="ignored") == ("H", 1, 2)


def test_variadic_arguments_follow_an_injected_parameter() -> None:
    call = decorator()(lambda hold, *rest, **named: (hold, rest, named))
    assert call() == ("H", (), {})
    assert call(1, 2, x=3) == ("H", (1, 2), {"x": 3})


def test_wrong_arguments_are_rejected_before_the_call() -> None:
    decorated = Decorated(lambda hold, a: None, "decorator", ("hold",))
    for arguments in ((), (1, 2)):
        with pytest.raises(TypeError, match="was not called"):
            decorated.prepare(arguments, {})


def test_an_inner_decorator_may_supply_arguments() -> None:
    def work(database: str, a: int, hold: str) -> Any:
        return database, a, hold

    assert decorator()(functools.wraps(work)(lambda *rest, **named: work("db", *rest, **named)))(1) == ("db", 1, "H")


def test_an_inner_decorator_may_consume_arguments() -> None:
    def work(hold: str, verbose: bool = False) -> Any:
        return hold, verbose

    assert decorator()(functools.wraps(work)(lambda event, *rest, **named: work(*rest, **named)))("e") == ("H", False)


class Billing:
    @decorator()
    def method(self, hold: str, a: int) -> Any:
        return self, hold, a

    @decorator()
    @classmethod
    def above_classmethod(cls, hold: str, a: int) -> Any:
        return cls, hold, a

    @classmethod
    @decorator()
    def below_classmethod(cls, hold: str, a: int) -> Any:
        return cls, hold, a

    @decorator()
    @staticmethod
    def above_staticmethod(hold: str, a: int) -> Any:
        return hold, a

    @staticmethod
    @decorator()
    def below_staticmethod(hold: str, a: int) -> Any:
        return hold, a


def test_methods_and_their_run_are_bound() -> None:
    billing = Billing()
    assert inspect.ismethod(billing.method)
    assert list(inspect.signature(billing.method).parameters) == ["a"]
    assert billing.method(1) == Billing.method(billing, 1) == (billing, "H", 1)
    for run in (billing.method.run(1), billing.method.run(billing, 1), Billing.method.run(billing, 1)):
        assert run == ("name", (billing, "H", 1))
    for owner in (billing, Billing):
        assert owner.above_classmethod(1) == owner.below_classmethod(1) == (Billing, "H", 1)
        assert owner.above_classmethod.run(1)[1] == (Billing, "H", 1)
        assert owner.above_staticmethod.run(1)[1] == owner.below_staticmethod(1) == ("H", 1)


def test_a_bound_job_compares_equal_and_can_be_a_weak_receiver() -> None:
    billing = Billing()
    receiver: Any = weakref.WeakMethod(billing.method)
    assert billing.method == receiver() != Billing().method
    assert Billing().method.run(1)[1][1:] == ("H", 1)
    del billing
    assert receiver() is None


def test_a_job_of_an_instance_without_weak_references() -> None:
    class Slotted:
        __slots__ = ()

        @decorator()
        def method(self) -> Any:
            return self

    instance = Slotted()
    assert instance.method.run()[1] is instance


def test_an_async_method_is_still_a_coroutine_function() -> None:
    def decorate(fn: Any) -> Any:
        decorated = Decorated(fn, "decorator", ("hold",), asynchronous=True)

        async def call(*arguments: Any, **keywords: Any) -> Any:
            return await decorated.call_async(arguments, keywords, hold="H")

        return decorated.wrap(call, call)

    class Service:
        @decorate
        async def work(self, hold: str, a: int) -> Any:
            return hold, a

    assert inspect.iscoroutinefunction(Service().work)
    assert asyncio.run(Service().work.run(1)) == ("H", 1)


@pytest.mark.parametrize(
    "name",
    [
        lambda customer, region: f"{region}/{customer}",
        lambda region, customer: f"{region}/{customer}",
        lambda a, c, r: f"{r}/{c}",
        lambda *arguments: f"{arguments[2]}/{arguments[1]}",
    ],
)
def test_a_name_function_gets_the_same_values_however_they_are_passed(name: Name) -> None:
    run = decorator(name)(lambda hold, amount, customer, region="eu": None).run
    assert {run(5, 7)[0], run(5, 7, "eu")[0], run(customer=7, amount=5)[0]} == {"eu/7"}


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (lambda customer, **_: customer, 7),
        (lambda *, customer, **rest: rest, {"amount": 5, "region": "eu", "note": "n"}),
        (lambda **all: all["customer"], 7),
        # These can take the call's positions.
        (lambda first, *_, **__: first, 5),
        (lambda customer, *rest, **__: (customer, rest), (7, (7, "eu"))),
        (lambda customer, amount, region, **rest: (customer, rest), (7, {"note": "n"})),
    ],
)
def test_a_name_function_with_rest_gets_keywords_unless_it_can_take_the_positions(name: Name, expected: Any) -> None:
    run = decorator(name)(lambda hold, amount, customer, region="eu", **options: None).run
    assert run(5, 7, note="n")[0] == run(customer=7, amount=5, note="n")[0] == expected


@pytest.mark.parametrize("inner", [lambda fn: fn, passthrough])
@pytest.mark.parametrize(
    "name",
    [
        lambda customer, *_: f"c/{customer}",
        lambda customer, prefix="c": f"{prefix}/{customer}",
        lambda *, customer, prefix="c": f"{prefix}/{customer}",
        lambda _, customer: f"c/{customer}",
    ],
)
def test_a_name_function_does_not_get_the_instance_in_place_of_an_argument(name: Name, inner: Any) -> None:
    class Service:
        @decorator(name)
        @inner
        def charge(self, customer: int, hold: str) -> None:
            """Does nothing."""

    assert Service().charge.run(7)[0] == Service().charge.run(customer=7)[0] == "c/7"


def test_a_name_function_keeps_its_positions_if_an_inner_decorator_supplies_an_argument() -> None:
    def work(database: str, customer: int, amount: int = 0) -> None:
        """Does nothing."""

    supplied = functools.wraps(work)(lambda *rest: work("db", *rest))
    assert decorator(lambda customer, *_: customer)(supplied).run(7, 100)[0] == 7


@pytest.mark.parametrize("name", [lambda client: client, lambda client="": client, lambda amount, client, x: client])
def test_a_name_function_that_fits_neither_positions_nor_names_fails(name: Name) -> None:
    with pytest.raises(TypeError, match="positional argument"):
        decorator(name)(lambda amount, customer: None)(5, 7)


def test_a_name_function_is_not_repeated_after_its_own_type_error() -> None:
    calls: list[int] = []
    with pytest.raises(TypeError, match="NoneType"):
        decorator(lambda customer, **_: "c/" + calls.append(customer))(lambda customer: None)(7)
    assert calls == [7]


@pytest.mark.parametrize("name", ["c/{customer}", "c/{customer.id}", "c/{customer!r}", "c/%(customer)s", "c/{}"])
def test_a_template_is_refused(name: str) -> None:
    with pytest.raises(TypeError, match="is not formatted"):
        decorator(name)(lambda customer: None)
    assert decorator(lambda: name)(lambda customer: None).run(7)[0] == name


def test_braces_that_name_no_parameter_are_accepted() -> None:
    decorator("{billing}/customer")(lambda customer: None)


async def coroutine() -> None:
    """Never runs."""


def generator() -> Any:
    yield


async def async_generator() -> Any:
    yield


class AsyncObject:
    async def __call__(self) -> None:
        """Never runs."""


DEFERRED = [coroutine, generator, async_generator, AsyncObject(), functools.partial(AsyncObject())]


@pytest.mark.parametrize("fn", DEFERRED)
def test_a_function_whose_body_would_not_run_is_rejected(fn: Any) -> None:
    with pytest.raises(TypeError, match="is a coroutine or generator function, so hook would not run its body"):
        check_sync(fn, "hook")
    check_sync(passthrough(fn), "hook")
    for check in (check_result, check_ignored):
        result = passthrough(fn)()
        with pytest.raises(TypeError, match="passed to hook returned"):
            check(result, "hook")
        assert not inspect.iscoroutine(result) or inspect.getcoroutinestate(result) == inspect.CORO_CLOSED


def test_a_scheduled_task_is_accepted_only_where_the_result_is_ignored() -> None:
    async def main() -> None:
        task = asyncio.create_task(coroutine())
        check_ignored(task, "hook")
        check_ignored(concurrent.futures.Future(), "hook")
        with pytest.raises(TypeError):
            check_result(task, "job")
        await task

    asyncio.run(main())


def test_a_hook_without_parameters_ignores_the_arguments_of_a_partial() -> None:
    assert functools.partial(ignoring_arguments(lambda: "ran"), "leadership")() == "ran"
