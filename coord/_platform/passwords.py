"""Masks passwords in the errors and tracebacks that coord stores or shows."""

from __future__ import annotations

import re

#: A URL up to its password. The port of a web address is not a password, even if the path contains an @.
_USER = r"(?<!ipc)(?!(?:(?<=http)|(?<=https))://[^:/\s]*:\d+[/?#])://[^:/\[\s]*:"
#: The marker in the middle of a shortened text. Release 0.4.0 stored such texts, and may have cut through a password.
_CUT = r"(?:\.\.\.|\n\[\.\.\.\]\n)"
#: The end of an unquoted value: the next query parameter, or the quote that closes the surrounding string.
_VALUE_END = r"""&\w+=|['"][\])},]*(?:['"\s]|$)"""

# The first group of each pattern is kept. The length limits keep the time linear in the length of the text.
_PATTERNS = (
    # Passwords often contain an unencoded @ or /. PASSWORD is the placeholder in coord's own remedies.
    re.compile(rf"({_USER})(?!PASSWORD@)\S{{0,4096}}(?=@)"),
    re.compile(rf"({_USER})(?!\d+/)[^@\s]{{1,256}}?(?={_CUT})"),
    re.compile(rf"({_CUT})[^@*\s]{{1,256}}(?=@)"),
    re.compile(rf"""(password=)(?:\\?(['"])(?![,\])]).{{0,256}}?\2|(?:(?!{_VALUE_END})\S)+)""", re.IGNORECASE),
)


def without_passwords(text: str) -> str:
    """Return `text` with *** in place of the password of each URL, and of each value after `password=`.

    Call this function before shortening a text, because a fragment of a URL may not be recognized. It is idempotent.
    """
    for pattern in _PATTERNS:
        text = pattern.sub(r"\1***", text)
    return text
