"""Parses the durations and times that people type in flags, variables and the settings file."""

import re
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from fractions import Fraction

from coord._platform.interrupts import reraise_interrupt

_UNITS: dict[str, Fraction] = {
    name: Fraction(seconds)
    for seconds, names in (
        ("1e-6", "us µs microsecond microseconds"),
        ("1e-3", "ms msec millisecond milliseconds"),
        ("1", "s sec secs second seconds"),
        ("60", "m min mins minute minutes"),
        ("3600", "h hr hrs hour hours"),
        ("86400", "d day days"),
        ("604800", "w week weeks"),
    )
    for name in names.split()
}
#: Longer text is rejected unread, which bounds the time that the patterns take and the size of the numbers.
_LENGTH_MAX = 100
_NUMBER = r"(?:\d+(?:\.\d*)?|\.\d+)(?:e[+-]?\d{1,2})?"
_PART = re.compile(rf"({_NUMBER})\s*([^\W\d]+)(?:,?\s*(?=[\d.]))?")
#: Years and months have no fixed length.
_ISO_DURATION = re.compile("P(?:{0}W)?(?:{0}D)?(?:T(?=.)(?:{0}H)?(?:{0}M)?(?:{0}S)?)?".format(r"(\d+(?:[.,]\d+)?)"))
_TIME = re.compile(
    r"(\d{4})-?(\d\d)-?(\d\d)(?:(?:T|\s+)(\d\d|\d(?=:))(?::?(\d\d)(?::?(\d\d)(?:[.,](\d+))?)?)?\s*([A-Z+-]\S*)?)?", re.I
)
_OFFSET = re.compile(r"([+-])(\d\d)(?::?([0-5]\d))?")
_UNIX_TIME = re.compile(r"\d{10}(?:\.\d+)?")


def parse_duration(text: str) -> float:
    """Return the seconds in a number, a duration with units, or an ISO 8601 duration. The caller checks the range.

    Raises ValueError, whose message has examples.
    """
    with suppress(ValueError):
        return float(text)
    parts = _parts(text.strip()) if len(text) <= _LENGTH_MAX else []
    if not parts or any(unit not in _UNITS for _, unit in parts):
        raise ValueError(
            f"{text!r:.100} is not a duration. Use seconds or units, such as 90, 500ms, 5m, 1h30m, 2d or PT5M"
        )
    return float(sum(Fraction(number) * _UNITS[unit] for number, unit in parts))


def _parts(text: str) -> list[tuple[str, str]]:
    """Return the (number, unit) pairs that make up `text`, or an empty list if it has another form."""
    if iso := _ISO_DURATION.fullmatch(text.upper()):
        return [(number.replace(",", "."), unit) for number, unit in zip(iso.groups(), "wdhms", strict=True) if number]
    if _PART.sub("", text):
        return []
    # Many tools read "M" as months.
    return [(number, unit if unit == "M" else unit.lower()) for number, unit in _PART.findall(text)]


def parse_time(text: str) -> datetime:
    """Return the time in ISO 8601 text or a Unix time. The result is naive if the text has no zone.

    The zone may also be UTC, or the abbreviation that this machine's zone has at that time. Raises ValueError, whose
    message has examples.
    """
    try:
        return _time(text.strip())
    except (ValueError, OverflowError, OSError) as error:  # Windows has no local time before 1970
        reraise_interrupt(error)
        why = f" ({error})" if _TIME.fullmatch(text.strip()) else ""
        raise ValueError(
            f"{text!r:.100} is not a time{why}. Use a form such as 2026-12-20, '2026-12-20 02:00' or "
            "2026-12-20T02:00:00+01:00"
        ) from None


def _time(text: str) -> datetime:
    if _UNIX_TIME.fullmatch(text):
        return datetime.fromtimestamp(float(text), UTC)
    found = _TIME.fullmatch(text)
    if found is None or re.fullmatch(r"[+-][\d:.]{6,}", found[8] or ""):
        # Rare forms, such as week dates and offsets with seconds.
        return datetime.fromisoformat(text)
    year, month, day, hour, minute, second = (int(field or 0) for field in found.groups()[:6])
    if (hour, minute, second) == (24, 0, 0) and not int(found[7] or 0):
        moment = datetime(year, month, day) + timedelta(days=1)
    else:
        moment = datetime(year, month, day, hour, minute, second, int((found[7] or "").ljust(6, "0")[:6]))
    return moment.replace(tzinfo=_zone(found[8], moment)) if found[8] else moment


def _zone(name: str, moment: datetime) -> timezone:
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if offset := _OFFSET.fullmatch(name):
        return timezone(int(f"{offset[1]}1") * timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0)))
    # An abbreviation is ambiguous worldwide. Within one zone, it even distinguishes the passes of a repeated hour.
    for fold in (0, 1):
        local = time.localtime(moment.replace(fold=fold).timestamp())
        if local.tm_zone.upper() == name.upper():
            return timezone(timedelta(seconds=local.tm_gmtoff))
    raise ValueError(f"{name:.40} is not an offset, UTC, or this machine's time zone at that time")
