"""A user who searches the upgrade guide for an error finds its row, because the row quotes the real message."""

import ast
import re

from pure.repository.sources import SOURCES, nodes
from support.pages import read


def quoted_fragments():
    """Yield the fixed parts of each message in the table's column of errors."""
    table = read("upgrade").partition("\n## Errors and changes after the upgrade\n")[2].partition("\n## ")[0]
    for cell in re.findall(r"^\| .+? \| (.+?) \| ", table, re.MULTILINE):
        for message in re.findall(r'"(.+?)"', cell):
            yield from filter(None, map(str.strip, message.split("…")))


def test_each_quoted_message_is_in_the_source():
    constants = (node.value for path in SOURCES.values() for node in nodes(path) if isinstance(node, ast.Constant))
    strings = "\n".join(value for value in constants if isinstance(value, str))
    fragments = list(quoted_fragments())
    assert fragments
    assert [fragment for fragment in fragments if fragment not in strings] == []
