"""Small functions that the tests of schedules share."""

from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._logs import logs
from simulated.jobs.deployment import NOON


def seconds(site):
    """Return the due time of each call, in seconds after NOON."""
    return [due - NOON for due in site.dues()]


def fail(run):
    raise OSError("no printer")


def store(site):
    return CoordinatorStore(caller_of(site[site.group.leader().name]))


def logged(caplog):
    logs.flush(60)
    return caplog.text
