"""Masks passwords in the errors and tracebacks that coord stores or shows."""

import re

#: A URL up to its password. The port of a web address is not a password, even if the path contains an @.
_USER = r"(?<!ipc)(?!(?:(?<=http)|(?<=https))://[^:/\s]*:\d+[/?#])://[^:/\[\s]*:"
#: The marker in the middle of a shortened text. Release 0.4.0 stored such texts, and may have cut through a password.
_CUT = r"(?:\.\.\.|\n\[\.\.\.\]\n)"
#: The end of an unquoted value: the next query parameter, or the quote that closes the surrounding string.
_VALUE_END = r"""&\w+=|['"][\])},]*(?:['"\s]|$)"""

#: PASSWORD is the placeholder in coord's own remedies.
_URL = re.compile(rf"({_USER})(?!PASSWORD@)(\S*)")
_BEFORE_CUT = re.compile(rf"({_USER})(?!\d+/)[^@\s]{{1,256}}?(?={_CUT})")
_AFTER_CUT = re.compile(rf"({_CUT})[^@*\s]{{1,256}}(?=@)")
_PARAMETER = re.compile(rf"""(?i)(password=)(?:\\?(['"])(?![,\])]).{{0,256}}?\2|(?:(?!{_VALUE_END})\S)+)""")
#: The longest text that release 0.4.0 stored. Longer texts are not searched for `_CUT`, because
#: `_BEFORE_CUT` and `_AFTER_CUT` backtrack, and a search holds the GIL.
_CUT_LENGTH_MAX = 2000


def without_passwords(text: str) -> str:
    """Return `text` with *** in place of the password of each URL, and of each value after `password=`.

    Call this function before shortening a text, because a fragment of a URL may not be recognized.
    """
    # Listings pass every record through here, and a substring test is much faster than a pattern.
    if "://" in text:
        text = _URL.sub(_mask_login, text)
    if "..." in text and len(text) <= _CUT_LENGTH_MAX:
        text = _AFTER_CUT.sub(r"\1***", _BEFORE_CUT.sub(r"\1***", text))
    if "password=" in text.lower():
        text = _PARAMETER.sub(r"\1***", text)
    return text


def _mask_login(url: re.Match[str]) -> str:
    _, at, host = url[2].rpartition("@")  # passwords often contain an unencoded @ or /
    return f"{url[1]}***@{host}" if at else url[0]
