"""Every kind of protected work against every kind of fault, as the application sees it. `-rP` shows the times."""

from contextlib import contextmanager

import pytest

from promises import checker, faults, table
from promises.backends import BACKENDS
from promises.kinds import KINDS
from promises.scenario import Scenario, Stalled

# The order of a signal and a successor has a margin of a few seconds, which other tests could use up.
pytestmark = pytest.mark.alone

GROUPS = ("hosts", "postgres", "etcd")
#: The partition fails if a signal is late, and the outage fails if an unfinished run counts.
IN_CI = [("hosts", faults.partition), ("hosts", faults.short_outage)]
#: `coord lock release --keep-session` is not available on etcd.
UNSUPPORTED = [("etcd", faults.revocation)]
CASES = [(backend, fault) for fault in table.FAULTS for backend in GROUPS] + [("laptop", faults.lone_pause)]


def check_column(directory, backend, fault, options):
    problems = []

    @contextmanager
    def reporting_stall():
        # The checks usually explain a stall, so they must still run.
        try:
            yield
        except Stalled as error:
            problems.append(str(error))

    with Scenario(directory, BACKENDS[backend], options) as scenario:
        with reporting_stall():
            fault(scenario)
        assert scenario.journal.has_reached("fault"), (problems, checker.unexpected_errors(scenario.journal.read()))
        with reporting_stall():
            scenario.finish()
        history = scenario.journal.read()
    print(checker.timeline(history, [kind.name for kind in KINDS]))
    problems += table.violations(history, fault, backend)
    if problems:
        pytest.fail("\n".join([*problems, f"The journal and the logs are in {directory}."]), pytrace=False)


@pytest.mark.parametrize(
    ("backend", "fault"),
    [
        case if case in IN_CI else pytest.param(*case, marks=pytest.mark.slow)
        for case in CASES
        if case not in UNSUPPORTED
    ],
)
def test_fault(tmp_path, backend, fault):
    check_column(tmp_path, backend, fault, f"session_ttl={faults.SESSION_TTL}")


@pytest.mark.slow
@pytest.mark.parametrize("backend", GROUPS)
def test_partition_with_default_options(tmp_path, backend):
    check_column(tmp_path, backend, faults.partition, options="")
