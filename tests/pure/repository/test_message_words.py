"""Messages and help texts use the words of the manual's glossary."""

import ast
import re

from pure.repository.sources import SOURCES, nodes, relative, trees  # noqa: F401

#: Phrases that have no correct use in a message, and the words to use instead. "The host" may be a part of an address,
#: and "the leader" may be that of an election, so this test cannot check those.
OLD_PHRASES = {
    r"\b(this|another|other|each|every|any|all|both)\s+hosts?\b(?!\s+names?\b)": "machine",
    r"\bno\s+node\b|\bthe\s+node\s+(at|released|sent)\b": "member",
    r"\b(known|knows\s+of\s+no|know\s+of\s+a)\s+leader\b": "Raft leader",
    r"\b(leader|election|its|on_elected)\s+hooks?\b": "leader function",
    r"\b(the|this)\s+dashboard\b": "admin page or status page",
}


def test_messages_do_not_use_the_old_words() -> None:
    patterns = {word: re.compile(phrase, re.IGNORECASE) for phrase, word in OLD_PHRASES.items()}
    found = []
    for path in SOURCES.values():
        docstrings = {node.value for node in nodes(path) if isinstance(node, ast.Expr)}
        for node in nodes(path):
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                found += [
                    f"{relative(path)}:{node.lineno}: {match[0]!r}; write {word}"
                    for word, pattern in patterns.items()
                    if (match := pattern.search(node.value))
                ]
    assert not found, "\n".join(found)
