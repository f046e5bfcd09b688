"""The options that `coord doctor` offers for a slow group are valid, and cover every timeout that the delay exceeds."""

import pytest

from coord._backends import settings
from coord.cli.diagnostics.delay_options import options_for_delay
from coord.options import Options, check_member


@pytest.mark.parametrize("delay", [0.16, 1.7, 6.0])
def test_no_timeout_remains_close_to_the_delay(delay):
    variables = {"COORD_OPTIONS": options_for_delay(Options(), delay)}
    new = check_member(settings.merge(*settings.read(variables)).options)
    assert min(*new.election_timeout, new.disk_stall_timeout, new.default_timeout, new.session_ttl) > 9 * delay


def test_a_longer_timeout_is_not_lowered():
    assert options_for_delay(Options(session_ttl=60, disk_stall_timeout=30), 0.2) == "election_timeout=[2,4]"


def test_nothing_is_offered_beyond_the_ranges_of_the_options():
    assert options_for_delay(Options(), 7.0) == ""
