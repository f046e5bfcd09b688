"""Gives the tests the same time zone on every machine. Outside UTC, most cron expressions would need `tz`."""

import os
import time


def use_utc() -> None:
    """Move this process and its future children to UTC."""
    os.environ["TZ"] = "UTC"
    if hasattr(time, "tzset"):  # on Windows, only the children read the variable
        time.tzset()
