"""Withdrawing a schedule deletes its timetable's key despite a concurrent write, unless a worker has redeclared it."""

import pytest

import coord
from coord._extensions.jobs.definition import DECLARED, forget_timetables
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from support.overdue_schedules import LONG_PERIOD, key_after_outage


@pytest.mark.parametrize(("field", "is_kept"), [("next", False), ("renewed", True)], ids=["run ends", "worker starts"])
def test_only_a_new_declaration_keeps_the_key(tmp_path, field, is_kept):
    path, value = key_after_outage("job")

    class Store(CoordinatorStore):
        def items(self, prefix):
            here.config[path] = {**value, field: value[field] + LONG_PERIOD}
            return super().items(prefix)

    with coord.open(data_dir=tmp_path, registry=None, serve=False) as here:
        here.schedule("job", LONG_PERIOD)(lambda: None)
        here.config[path] = value
        forget_timetables(Store(caller_of(here)), [DECLARED.get(caller_of(here))["job"]])
        assert (path in here.config) == is_kept
