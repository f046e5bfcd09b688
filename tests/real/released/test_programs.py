"""Each file in `programs` behaves as it did on the previous release, unless its difference is listed.

"Ordinary programs" in docs/internals/test-suite.md explains how to add a program, and how to handle a difference.
"""

import ast
import re

import pytest

from real.released.behaviour import EXITING, PROGRAMS, missing_modules, observe
from real.released.differences import DIFFERENCES
from real.released.record import load
from support.checkout import ROOT
from support.releases import PREVIOUS, files_of

RECORD = load()
#: Slow for another reason than the grace period.
LONG_RUNNING = ("correct_long_running_leader",)
RELEASED_FILES = files_of(PREVIOUS, "tests/real/released/programs")


def expected(name):
    changed = DIFFERENCES[name].fields if name in DIFFERENCES else {}
    return RECORD.programs[name]._replace(**changed)


def guards_a_released_change(name):
    """Return whether this is a correct program that the previous release already had, and that has no difference."""
    return name.startswith("correct_") and PROGRAMS[name].name in RELEASED_FILES and name not in DIFFERENCES


def parameter(name):
    is_slow = name in LONG_RUNNING or guards_a_released_change(name) or expected(name).used_grace_period
    return pytest.param(name, marks=[pytest.mark.slow] if is_slow else [])


def require_modules(name):
    if missing := missing_modules(name):
        pytest.skip(f"needs {', '.join(missing)}")


@pytest.mark.parametrize("name", [parameter(name) for name in PROGRAMS if name in RECORD.programs])
def test_a_program_behaves_as_on_the_previous_release(name):
    require_modules(name)
    assert observe(name)._asdict() == expected(name)._asdict(), "see tests/real/released/differences.py"


def test_a_correct_program_runs_by_default_until_a_release_has_it(monkeypatch):
    name = next(name for name in PROGRAMS if name.startswith("correct_") and name not in DIFFERENCES)
    monkeypatch.setitem(globals(), "RELEASED_FILES", set())
    assert not guards_a_released_change(name)
    RELEASED_FILES.add(PROGRAMS[name].name)
    assert guards_a_released_change(name)


def test_the_record_has_every_program_on_the_previous_release():
    assert RECORD.release == PREVIOUS, f"run `python tests record-programs {PREVIOUS}`"
    assert RECORD.programs.keys() == PROGRAMS.keys(), f"run `python tests record-programs {PREVIOUS}`"


def test_each_listed_difference_has_a_reason_and_differs_from_the_record():
    for name, (reason, fields, _) in DIFFERENCES.items():
        assert name in RECORD.programs and reason and fields, name
        for field, value in fields.items():
            assert getattr(RECORD.programs[name], field) != value, f"remove {field} from the entry of {name}"


def test_each_break_has_an_upgrade_step_in_the_changelog():
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    steps = " ".join(newest.partition("### Check before you upgrade")[2].partition("\n### ")[0].split())
    for name, difference in DIFFERENCES.items():
        assert difference.upgrade_step in steps, name
        assert not (difference.upgrade_step and name.startswith("correct_")), f"{name} must not be affected"
        fails_now = difference.fields.get("exit_code") or difference.fields.get("traceback")
        assert difference.upgrade_step or not fails_now, f"{name} now fails, so it needs an upgrade step"


def test_each_program_reaches_its_exit_and_ends():
    """A program with a typo would otherwise fail in the same way on both releases, and pass."""
    for name in RECORD.programs:
        assert EXITING in expected(name).output and expected(name).exit_code is not None, name


def test_the_record_shows_warnings_for_each_mistake_and_none_for_correct_programs():
    for name in RECORD.programs:
        if name.startswith(("mistake_", "correct_")):
            assert bool(expected(name).warnings) == name.startswith("mistake_"), name


def test_the_programs_have_a_docstring_and_use_no_private_name():
    for name, path in PROGRAMS.items():
        source = path.read_text()
        assert ast.get_docstring(ast.parse(source)), name
        # os._exit is a documented function, despite its name.
        assert not re.search(r"(\.|import )_[a-z]", source.replace("os._exit", "")), name
