"""The promises hold without other work in the process, which could keep the session open or detect a loss first."""

import pytest

from real.promises import faults, kinds, table
from real.promises.column import check_column

pytestmark = [pytest.mark.alone, pytest.mark.slow]

CASES = [
    (family, backend, fault)
    for backend, fault in table.COLUMNS
    for family in kinds.FAMILIES
    if fault is not faults.transfer or family == "elections"
]


@pytest.mark.parametrize(("family", "backend", "fault"), CASES)
def test_family(tmp_path, family, backend, fault):
    check_column(tmp_path, backend, fault, kinds.FAMILIES[family])


@pytest.mark.parametrize("kind", sorted(kinds.ALL - kinds.WATCHING_LEADER_LOOP - kinds.COMMANDS))
def test_shutdown_of_one_kind(tmp_path, kind):
    """Even within a family, a stop that waits for one kind gives the others time to end."""
    check_column(tmp_path, "hosts", faults.shutdown, {kind})
