"""Makes a failed `assert "Traceback" not in log` show the first traceback, of which pytest would show a few words."""

import re

#: The log message, and a chain of tracebacks that each end with an unindented line.
_ERROR = re.compile(r"(?m)^(?:.*\n)?(?:.*Traceback.*\n?(?: .*\n)*.*(?:\n\n(?:During handling|The above) .*\n\n)?)+")
#: `.ci/run` repeats only 50 lines for each environment.
_LINES = 24


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    if op != "not in" or left != "Traceback" or not isinstance(right, str) or not (error := _ERROR.search(right)):
        return None
    message, *lines = [line for line in error[0].splitlines() if line.strip(" ~^")]
    return ["the log has no traceback", message, *lines[-_LINES:]]
