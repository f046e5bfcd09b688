"""A worker and its member do not grow with the amount of work that they have done."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from real.opening import aging
from support.checkout import search_path


@pytest.mark.slow
@pytest.mark.posix
def test_only_planted_leaks_grow(directory: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": search_path()}
    output = subprocess.check_output([sys.executable, "-m", aging.__name__], cwd=directory, env=environment)
    assert json.loads(output) == {"grown": {}, "planted": list(aging.LEAKS)}
