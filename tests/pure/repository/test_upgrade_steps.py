"""A user who searches the changelog for an error finds its step, because the entry quotes the real message."""

import ast
import re

from pure.repository.sources import SOURCES, nodes
from support.pages import ROOT


def quoted_fragments():
    """Yield the fixed parts of each message in the newest release's list of breaks."""
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    entries = newest.partition("### Check before you upgrade")[2].partition("\n### ")[0].partition("\n- ")[2]
    for message in re.findall(r'"(.+?)"', re.sub(r"`.*?`", "", " ".join(entries.split()))):
        yield from filter(None, map(str.strip, message.split("…")))


def test_each_quoted_message_is_in_the_source():
    constants = (node.value for path in SOURCES.values() for node in nodes(path) if isinstance(node, ast.Constant))
    strings = "\n".join(value for value in constants if isinstance(value, str))
    fragments = list(quoted_fragments())
    assert fragments
    assert [fragment for fragment in fragments if fragment not in strings] == []
