"""Runs one fault on one backend, and checks the promises."""

from contextlib import contextmanager

import pytest

from real.promises import checker, faults, table
from real.promises.backends import BACKENDS
from real.promises.kinds import ALL
from real.promises.scenario import Scenario, Stalled


def check_column(directory, backend, fault, kinds=ALL, options=f"session_ttl={faults.SESSION_TTL}"):
    problems = []

    @contextmanager
    def reporting_stall():
        # The checks usually explain a stall, so they must still run.
        try:
            yield
        except Stalled as error:
            problems.append(str(error))

    with Scenario(directory, BACKENDS[backend], options, kinds) as scenario:
        with reporting_stall():
            fault(scenario)
        assert scenario.journal.has_reached("fault"), (problems, checker.unexpected_errors(scenario.journal.read()))
        with reporting_stall():
            scenario.finish()
        history = scenario.journal.read()
    print(checker.timeline(history, scenario.kinds))
    problems += table.violations(history, fault, backend, kinds)
    if problems:
        pytest.fail("\n".join([*problems, f"The journal and the logs are in {directory}."]), pytrace=False)
