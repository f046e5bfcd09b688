"""Reads numbers and strings from the records in the config map, whose values may be malformed."""

from coord._text.passwords import without_passwords
from coord._text.strings import shortened

# Any writer can put values in a record, so numbers and strings are bounded.
_NUMBER_MAX = 10**12
TEXT_LENGTH_MAX = 256


def number_in(value: object) -> float | None:
    """Return a numeric field of a record, or None if the value is not a plausible number."""
    return float(value) if isinstance(value, int | float) and 0 <= value < _NUMBER_MAX else None


def text_in(value: object) -> str:
    """Return a string field of a record, shortened and without passwords, or "" if the value is not a string."""
    return shortened(without_passwords(value), TEXT_LENGTH_MAX) if isinstance(value, str) else ""
