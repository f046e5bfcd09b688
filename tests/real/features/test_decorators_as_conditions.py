"""A decorator that is mistaken for a check raises an error, because the condition would always be true."""

import pytest

import coord
import coord.aio


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("method", "options"),
    [("locked", {}), ("leader_only", {}), ("once", {"key": "1"}), ("schedule", {}), ("schedule_set", {})],
)
def test_a_decorator_is_not_a_condition(is_async, method, options):
    here = coord.Node(registry=None)
    arguments = ("x", 60) if method == "schedule" else ("x",)
    decorator = getattr(coord.aio.Coordinator(here) if is_async else here, method)(*arguments, **options)
    with pytest.raises(TypeError, match=rf"Cannot use {method}\('x'\) as a condition.*lock\(name\)\.locked\(\)"):
        bool(decorator)
