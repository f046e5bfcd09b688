"""A `CallerVar` has one value for each coordinator, and a per-run value ends with the run."""

import pytest

from coord._features.calls.caller import Caller, CallerVar
from coord.options import Options


def new_caller():
    return Caller("a", "group", Options(), None)


@pytest.mark.parametrize("per_lifetime", [False, True])
def test_each_coordinator_and_variable_has_its_own_value(per_lifetime):
    one, other = new_caller(), new_caller()
    variable = CallerVar(list, per_lifetime=per_lifetime)
    variable.get(one).append(1)
    assert (variable.get(one), variable.get(other), CallerVar(list, per_lifetime=per_lifetime).get(one)) == (
        [1],
        [],
        [],
    )


@pytest.mark.parametrize("forked", [False, True])
def test_only_per_lifetime_values_are_discarded_before_registrations_carry_over(forked):
    caller, seen = new_caller(), []
    variables = CallerVar(int, per_lifetime=True), CallerVar(int, per_lifetime=False)

    class Registration:
        def _carry_over(self, forked):
            seen.extend(variable.get(caller) for variable in variables)

    caller.register(Registration(), keep=True)
    for variable in variables:
        variable.set(caller, 7)
    caller.reset_lifetime(forked)
    assert seen == [0, 7]


def test_a_first_use_that_loses_a_race_gets_the_value_of_the_winner():
    caller, winner = new_caller(), []

    def create():
        variable.set(caller, winner)
        return []

    variable = CallerVar(create, per_lifetime=True)
    assert variable.get(caller) is winner
