"""coord does not disturb state that the whole process shares."""

import re

from support.checkout import ROOT


def test_no_module_uses_the_global_random_generator() -> None:
    """The application may have seeded it, and expects a reproducible sequence."""
    sources = [path for directory in ("coord", "transports", "metrics") for path in (ROOT / directory).rglob("*.py")]
    assert len(sources) > 100
    assert {path.name for path in sources if re.search(r"\brandom\.[a-z]\w*\(", path.read_text())} == set()
