"""Checks which abandoned elections a new process reports as vacant, based on their history in the log."""

import pytest

from coord._consensus.names import election_lock
from simulated.postgres.virtual_group import Group


@pytest.mark.parametrize(("terms", "vacant"), [([2], []), ([2, 2], []), ([15], ["beat"]), ([15, 2], ["beat"])])
def test_an_election_that_was_only_used_briefly_is_not_expected_to_have_a_candidate(terms, vacant):
    with Group(checkpoint_rows=1000) as group:
        old = group.start()
        for seconds in terms:
            hold = group.hold(old, election_lock("beat"), within=60)
            group.run(seconds)
            old.release(hold)
            group.run(20)
        assert list(group.start().engine.indexes.vacancies.update([])) == vacant
