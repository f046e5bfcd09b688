"""The spellings of durations and times in flags and settings, including those that the command prints."""

import argparse
import time
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord._records.timetable import period_key
from coord._text.time_text import parse_duration, parse_time
from coord.cli.commands import build_parser
from coord.cli.connection.stopped import _ago
from coord.cli.output import local_time, zoned_time
from coord.cli.parser import actions_of
from coord.errors import ConfigurationError
from pure.cli.settings_files import read

DURATIONS = {
    0.0: ["0", "0s", "PT0S"],
    0.5: [".5", "500ms", "500 ms", "0.5s", "PT0.5S", "PT0,5S", "500000 µs"],
    90.0: ["90", " 90 ", "9e1", "9_0", "90s", "90 s", "1.5m", "1m30s", "30s1m", "1 min 30 sec", "PT1M30S", "pt90s"],
    300.0: ["5m", "5min", "5 mins", "5 Minutes", "PT5M"],
    5400.0: ["1h30m", "1h 30m", "1.5 hours", "1 hour, 30 minutes", "1H30min", "PT1H30M"],
    86_400.0: ["1d", "1 day", "24hrs", "P1D"],
    694_800.0: ["1w1d1h", "P1W1DT1H"],
}


@pytest.mark.parametrize("seconds", DURATIONS)
def test_the_spellings_of_a_duration(seconds):
    assert {text: parse_duration(text) for text in DURATIONS[seconds]} == dict.fromkeys(DURATIONS[seconds], seconds)


@pytest.mark.parametrize(
    "text", ["", "s", "2x", "1h30", "-5m", "1,5s", "1 2s", "1M", "1mo", "1y", "P", "PT", "P1DT", "P1M", "P1Y", "1:30"]
)
def test_an_ambiguous_or_malformed_duration_is_refused_with_examples(text):
    with pytest.raises(ValueError, match=r"is not a duration\. .* such as 90, 500ms"):
        parse_duration(text)


@given(st.text("0123456789.,-+: ehmsPTDZ", max_size=30) | st.text())
def test_any_text_is_parsed_or_refused_with_an_example(text):
    for parse in (parse_duration, parse_time):
        try:
            parse(text)
        except ValueError as error:
            if "such as" not in str(error):
                raise


@given(st.just(0.0) | st.floats(1e-6, 1e8))
def test_printed_durations_are_read_back(seconds):
    for printed in (f"{seconds:.1f}s", f"{seconds} s", f"{seconds:g} s", f"{1000 * seconds:.2f} ms"):
        assert parse_duration(printed) == pytest.approx(seconds, rel=1e-5, abs=0.051)
    assert parse_duration(_ago(seconds).removesuffix(" ago")) == pytest.approx(seconds, rel=0.5, abs=0.51)


def flags(parser):
    for action in actions_of(parser):
        if action.nargs == argparse.PARSER:
            for command in action.choices.values():
                yield from flags(command)
        else:
            yield action


def test_every_flag_with_a_duration_takes_units():
    found = [flag for flag in flags(build_parser()) if flag.metavar in ("DURATION", "SECONDS")]
    assert {"--timeout", "--for", "--seconds", "--interval", "--ttl"} <= {flag.option_strings[-1] for flag in found}
    for flag in found:
        assert flag.type("2 min") == flag.type("120") == 120
        for text in ("soon", "-1", "nan", "inf", "99999w"):
            with pytest.raises(argparse.ArgumentTypeError, match="such as"):
                flag.type(text)


TIMES = {
    "2026-12-20T00:00:00": ["2026-12-20", "20261220", "2026-12-19 24:00"],
    "2026-12-20T02:00:00": ["2026-12-20 02:00", "2026-12-20 2:00", "2026-12-20T02", "2026-12-20t02:00:00"],
    "2026-12-20T02:00:00.500000": ["2026-12-20 02:00:00.5", "2026-12-20T02:00:00,500000001"],
    "2026-12-20T02:00:00+00:00": ["2026-12-20T02:00Z", "20261220T020000Z", "2026-12-20 02:00 UTC", "1797732000.0"],
    "2026-12-20T02:00:00+01:00": ["2026-12-20 02:00+01", "2026-12-20 02:00:00 +0100", "2026-12-20T02:00+01:00:00"],
    "2026-12-20T02:00:00-03:30": ["2026-12-20 02:00-03:30", "2026-12-20T02:00:00-0330"],
}


@pytest.mark.parametrize("expected", TIMES)
def test_the_spellings_of_a_time(expected):
    assert {text: parse_time(text).isoformat() for text in TIMES[expected]} == dict.fromkeys(TIMES[expected], expected)


@pytest.mark.parametrize(
    "text", ["", "today", "02:00", "12/20/2026", "2026-02-30", "2026-12-20 25:00", "2026-12-20 2:00 PM", "2026"]
)
def test_a_malformed_time_is_refused_with_examples(text):
    with pytest.raises(ValueError, match=r"is not a time.* such as 2026-12-20"):
        parse_time(text)


@pytest.mark.parametrize("text", ["2026-W51-7", "2026-12-20_02:00", "2026-12-20+02:00", "2026-12-20T0200+010030"])
def test_the_rare_forms_of_earlier_releases_keep_their_meaning(text):
    assert parse_time(text) == datetime.fromisoformat(text)


@pytest.fixture
def set_zone():
    with pytest.MonkeyPatch.context() as patch:
        yield lambda zone: (patch.setenv("TZ", zone), time.tzset())
    time.tzset()


@pytest.mark.parametrize("zone", ["UTC0", "CET-1CEST,M3.5.0,M10.5.0/3", "<+0545>-5:45", "<-03>3", "ChST-10"])
def test_printed_times_are_read_back_even_in_a_repeated_hour(set_zone, zone):
    set_zone(zone)
    change = datetime(2026, 10, 25, 1, tzinfo=UTC).timestamp()
    for moment in (change + 1800 * step for step in range(-4, 4)):
        for printed in (zoned_time(moment), period_key(moment), str(moment)):
            assert (parsed := parse_time(printed)).tzinfo is not None
            assert parsed.timestamp() == moment
        assert parse_time(local_time(moment)) == datetime.fromtimestamp(moment)
    assert parse_time(period_key(change + 0.25)).timestamp() == change + 0.25
    with pytest.raises(ValueError, match="PST is not an offset"):
        parse_time("2026-12-20 02:00:00 PST")


@pytest.mark.parametrize(
    "text",
    [
        "session_ttl=1m30s heartbeat=100ms election_timeout=[1500ms,3s]",
        "session_ttl=1.5 minutes, heartbeat = 100 ms election_timeout=(1500 ms, 3 s)",
        "session_ttl='1 min 30 s' heartbeat=0.1 election_timeout=[PT1.5S, '3s']",
        "session_ttl=90 heartbeat =0.1 election_timeout=[1.5,3]",
    ],
)
def test_the_options_variable_takes_durations(text):
    options = read("-d", "/data", COORD_OPTIONS=text).options
    assert (options.session_ttl, options.heartbeat, options.election_timeout) == (90, 0.1, (1.5, 3))


def test_the_settings_file_takes_durations(tmp_path):
    (path := tmp_path / "coord.toml").write_text('[options]\nsession_ttl = "2 minutes"\nelection_timeout = [1, "2s"]')
    options = read("-d", "/data", COORD_CONFIG=str(path)).options
    assert (options.session_ttl, options.election_timeout) == (120, (1, 2))


@pytest.mark.parametrize(
    ("text", "error"),
    [("session_ttl=2x", "COORD_OPTIONS: session_ttl.*such as 90"), ("clock_drift=10ms", "expected a finite number")],
)
def test_a_bad_option_is_refused(text, error):
    with pytest.raises(ConfigurationError, match=error):
        read("-d", "/data", COORD_OPTIONS=text)
