"""A user's tests. The last one writes the names of coord's modules that pytest has rewritten to `rewritten.json`."""

import json
import sys
from pathlib import Path

import coord_checks
import pytest


def test_a_fixture(coord_node):
    coord_node.config["k"] = 1


def test_the_users_assertions_show_their_values():
    with pytest.raises(AssertionError, match="assert 1 == 2"):
        coord_checks.check(1)
    number = 3
    with pytest.raises(AssertionError, match="assert 3 == 4"):
        assert number == 4


def test_the_rewritten_modules():
    ours = {name: module for name, module in sys.modules.items() if name.partition(".")[0] == "coord"}
    rewritten = [name for name, module in ours.items() if module.__spec__.loader is __spec__.loader]
    Path("rewritten.json").write_text(json.dumps(rewritten), encoding="utf-8")
