"""Every kind of protected work against every kind of fault, as the application sees it. `-rP` shows the times.

CI runs a partition, an outage and a shutdown without jobs on three hosts, which need root and iproute2. This command
runs all faults, on PostgreSQL and etcd too, and the partition with default options:

    pytest -m "" -n 3 -rP tests/real/promises
"""

import pytest

from real.promises import faults, kinds, table
from real.promises.column import check_column
from support.slow import slow, slow_after
from support.waiting import MAX_WAIT

# The order of a signal and a successor has a margin of a few seconds, which other tests could use up.
pytestmark = pytest.mark.alone

#: The partition fails if a signal is late, and the outage fails if an unfinished run counts.
IN_CI = [("hosts", faults.partition), ("hosts", faults.short_outage)]
#: A stop that keeps its session would hide an early release. With this TTL, it stalls the successors instead.
LONG_SESSION = f"session_ttl={2 * MAX_WAIT}"


@pytest.mark.parametrize(("backend", "fault"), IN_CI + slow(*(each for each in table.COLUMNS if each not in IN_CI)))
def test_fault(tmp_path, backend, fault):
    check_column(tmp_path, backend, fault)


@pytest.mark.parametrize("backend", slow_after(1, table.GROUPS))
def test_shutdown_without_jobs(tmp_path, backend):
    check_column(tmp_path, backend, faults.clean_shutdown, kinds.ALL - kinds.OUTLASTING_STOP, LONG_SESSION)


@pytest.mark.slow
@pytest.mark.parametrize("backend", table.GROUPS)
def test_shutdown_with_jobs_that_finish(tmp_path, backend):
    others = kinds.ALL - kinds.OUTLASTING_STOP
    jobs = kinds.FAMILIES["jobs"] - kinds.COMMANDS  # a command passes SIGTERM on to its job
    check_column(tmp_path, backend, faults.clean_shutdown, jobs | others, LONG_SESSION)


@pytest.mark.slow
@pytest.mark.parametrize("backend", table.GROUPS)
def test_partition_with_default_options(tmp_path, backend):
    check_column(tmp_path, backend, faults.partition, options="")
