"""`options_in` forwards only the keys of a TypedDict, so an option that is missing there would be ignored silently."""

import inspect
from typing import get_type_hints

import pytest

import coord
import coord.aio
from coord._extensions.jobs.options import ScheduleOptions
from coord._features.locks.options import LockOptions


@pytest.mark.parametrize("coordinator", [coord.Coordinator, coord.aio.Coordinator], ids=["sync", "aio"])
@pytest.mark.parametrize(
    ("name", "kind", "own"),
    [
        ("lock", LockOptions, None),
        ("locks", LockOptions, None),
        ("locked", LockOptions, "on_busy"),
        ("schedule", ScheduleOptions, None),
        ("schedule_set", ScheduleOptions, "max_running"),
    ],
)
def test_the_typed_dict_matches_the_signature(coordinator, name, kind, own):
    parameters = inspect.signature(getattr(coordinator, name), eval_str=True).parameters.values()
    options = {each.name: each.annotation for each in parameters if each.kind is each.KEYWORD_ONLY and each.name != own}
    assert options == get_type_hints(kind)
