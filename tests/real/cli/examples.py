"""Parses the examples in docs/reference/cli.md, and compares them with the actual output."""

import re

from support.command_line import normalized
from support.pages import blocks, read

PAGE = read("cli")


def examples(text: str) -> list[tuple[str, str]]:
    """Return each command with its documented output."""
    found: list[tuple[str, str]] = []
    for line in "".join(blocks(text, "console")).splitlines(keepends=True):
        if line.startswith("$ "):
            found.append((line[2:].rstrip(), ""))
        else:
            command, printed = found.pop()
            found.append((command, printed + line))
    return found


def matches_page(command: str, seen: str, text: str = PAGE) -> bool:
    """Compare the output with the page, ignoring numbers, column widths and the speed of this machine."""
    said = dict(examples(text))[command]
    pattern = re.escape(_on_any_machine(said)).replace(re.escape("..."), "(?s:.*)")
    return re.fullmatch(pattern, _on_any_machine(seen)) is not None


def _on_any_machine(text: str) -> str:
    """Remove the rows of a histogram and the verdict, which depend on the speed of the machine."""
    return re.sub(r"(?m)^ *# ms # *█*\n", "", normalized(text)).replace("FAIL", "PASS")
