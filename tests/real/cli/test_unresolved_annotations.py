"""coord inspects functions whose annotations exist only for type checkers.

This module must not have `from __future__ import annotations`, which would turn them into strings.
"""

import os
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

import coord
from coord._features.usage.guesses import usage
from coord.cli.jobs import application
from support.waiting import MAX_WAIT, until

if TYPE_CHECKING:
    from decimal import Decimal


def factory() -> Decimal:
    return "made"


def test_the_worker_calls_a_factory(monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.setitem(sys.modules, "annotated_shop", sys.modules[__name__])
    assert application.load("annotated_shop:factory") == "made"


def test_a_wrong_call_shows_the_usage():
    @usage("shop.price(amount)")
    def price(self, amount: Decimal):
        return amount

    with pytest.raises(TypeError, match=r"Use it as in `shop\.price\(amount\)`"):
        price(None)


def test_decorators_and_hooks_call_the_function(tmp_path):
    # The annotations raise NameError, AttributeError and TypeError.
    def work(amount: Decimal, path: os.OnlyInStubs = "", rest: int[str] = 0) -> Decimal:
        return amount

    def held(hold: Decimal, amount: int[str]) -> os.OnlyInStubs:
        return amount

    def name(amount: Decimal) -> os.OnlyInStubs:
        return f"amount-{amount}"

    seen = []
    with coord.from_env(data_dir=tmp_path, registry=None) as here:

        @here.wrap_work
        @contextmanager
        def wrapper(work: Decimal) -> os.OnlyInStubs:
            yield

        @here.on_leader
        def lead(leadership: Decimal) -> os.OnlyInStubs:
            seen.append("led")
            yield

        @here.schedule("timed", "@yearly", immediately=True)
        def timed(due: Decimal) -> os.OnlyInStubs:
            seen.append("ran")

        until(lambda: {"led", "ran"} <= set(seen))
        assert here.locked(name, timeout=MAX_WAIT)(work)(1) == 1
        assert here.locked("held", timeout=MAX_WAIT)(held)(2) == 2
        guarded = here.leader_only("leader")(work)
        until(lambda: guarded(3) == 3)
        assert here.once("once", key="day")(work)(4) == 4
