"""`inspect.signature` works on every function, and only the modules that need it keep their annotations as strings."""

import ast
import os
import subprocess
import sys
import threading
from pathlib import Path
from types import ModuleType

import pytest

from support.annotations import unevaluable
from support.checkout import TESTS, search_path


@pytest.mark.skipif(sys.platform != "linux", reason="platform: the names that a module defines depend on the system")
def test_every_signature_can_be_read_and_no_future_import_is_needless():
    program = Path(__file__).with_name("programs") / "check_signatures.py"
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([search_path(), str(TESTS)])}
    done = subprocess.run([sys.executable, program], env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stdout + done.stderr


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("if TYPE_CHECKING:\n    from a import B\ndef f(b: B) -> int: ...", ["B"]),
        ("class A:\n    def list(self) -> list[int]: ...", ["list[int]"]),
        ('import os\nclass A:\n    __slots__ = ("os",)\n    def f(self) -> os.PathLike: ...', ["os.PathLike"]),
        ("import threading\ndef f(lock: threading.RLock | None): ...", ["threading.RLock | None"]),
        ("lazy from a import B\nclass A:\n    b: B", ["B"]),
        ("def f[T](value: T) -> Later[T]: ...\nclass Later[T]: ...", []),
    ],
)
def test_annotations_that_must_remain_strings_are_found(source, expected):
    module = ModuleType("example")
    module.threading = threading
    assert list(unevaluable(ast.parse(source), module)) == expected
