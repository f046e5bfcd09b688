"""The pytest plugin, tested in separate pytest processes as a user would run it."""

import configparser
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import coord
import coord.testing
import coord.testing.plugin
from support.checkout import ROOT
from support.pages import blocks, read
from support.waiting import LONG_WAIT

#: Where `coord` can be imported from: the checkout, or where it is installed.
HOME = Path(coord.__file__).resolve().parent.parent
DOCS = read("testing")
EXAMPLE = ROOT / "examples" / "test_with_coord.py"
PLUGIN = ("-p", "coord.testing.plugin")


def run(directory: Path, *arguments: str, path: tuple[Path, ...] = ()) -> tuple[int, str]:
    """Run pytest in `directory`, and return its exit code and output. Warnings and unknown markers are errors."""
    # Loading every installed plugin is slow, and matters only where a test is about plugin discovery.
    variables = {}
    if PLUGIN[1] in arguments and not path:
        variables = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [sys.executable, "-W", "error", "-m", "pytest", "--strict-markers", "-p", "no:cacheprovider", *arguments],
        capture_output=True,
        text=True,
        cwd=directory,
        env={
            **{name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")},
            "PYTHONPATH": os.pathsep.join(map(str, (*path, HOME))),
            **variables,
        },
        timeout=2 * LONG_WAIT,  # plugin discovery makes the first run rewrite the assertions of other plugins' packages
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def write(directory: Path, text: str, name: str = "test_it.py") -> None:
    (directory / name).write_text(text, encoding="utf-8")


@pytest.fixture
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory that makes `coord` look installed, with the entry points that it declares, also in a checkout."""
    declared = configparser.ConfigParser()
    declared.read(ROOT / "setup.cfg", encoding="utf-8")
    points = declared["options.entry_points"]["pytest11"].strip()
    directory = tmp_path_factory.mktemp("site")
    information = directory / "coord-0.dist-info"
    information.mkdir()
    write(information, "Metadata-Version: 2.1\nName: coord\nVersion: 0\n", "METADATA")
    write(information, f"[pytest11]\n{points}\n", "entry_points.txt")
    modules = sorted(path.relative_to(HOME).as_posix() for path in (HOME / "coord").rglob("*.py"))
    # pytest reads RECORD to find the modules whose assertions it rewrites.
    write(information, "".join(f"{module},,\n" for module in modules), "RECORD")
    return directory


PASSING = Path(__file__).with_name("programs") / "uses_fixtures.py"


ONE_NODE = """
import pytest

@pytest.mark.coord(seed=1)
def test_node(coord_node):
    coord_node.config["k"] = 1
"""


def test_the_fixtures(tmp_path: Path) -> None:
    write(tmp_path, PASSING.read_text(encoding="utf-8"))
    code, text = run(tmp_path, *PLUGIN)
    assert (code, "5 passed" in text) == (0, True), text
    assert [path.name for path in tmp_path.iterdir() if path.name != "__pycache__"] == ["test_it.py"]


@pytest.mark.parametrize(
    "also",
    [(), *(pytest.param(also, marks=pytest.mark.slow) for also in (PLUGIN, ("-p", "coord")))],
    ids=["by itself", "and by -p", "and by its short name"],
)
def test_the_plugin_loads_where_coord_is_installed(tmp_path: Path, installed: Path, also: tuple[str, ...]) -> None:
    write(tmp_path, ONE_NODE)
    code, text = run(tmp_path, *also, path=(installed,))
    assert (code, "1 passed" in text) == (0, True), text


@pytest.mark.slow
def test_the_plugin_can_be_named_in_a_conftest(tmp_path: Path, installed: Path) -> None:
    write(tmp_path, 'pytest_plugins = ["coord.testing.plugin"]\n', "conftest.py")
    write(tmp_path, ONE_NODE)
    for path in ((), (installed,)):
        code, text = run(tmp_path, path=path)
        assert (code, "1 passed" in text) == (0, True), text


def test_the_plugin_can_be_disabled(tmp_path: Path, installed: Path) -> None:
    write(tmp_path, "def test_it(coord_node):\n    pass\n")
    code, text = run(tmp_path, "-p", "no:coord", path=(installed,))
    assert (code, "fixture 'coord_node' not found" in text) == (1, True), text


REWRITTEN = Path(__file__).with_name("programs") / "lists_rewritten.py"
#: The modules that install the finder, and those that pytest must load as a plugin.
MAY_BE_REWRITTEN = {
    "coord",
    "coord._platform",
    "coord._platform.assert_rewriting",
    "coord.testing",
    "coord.testing.autoload",
    "coord.testing.plugin",
}


def check_rewriting(directory: Path, site: Path, *arguments: str) -> None:
    write(directory, REWRITTEN.read_text(encoding="utf-8"))
    write(directory, "def check(number):\n    assert number == 2\n", "coord_checks.py")
    registers = 'import pytest\npytest.register_assert_rewrite("coord_checks", "coord.testing")\n'
    write(directory, registers, "conftest.py")
    code, text = run(directory, "-W", "error", *arguments, path=(site,))
    assert code == 0, text
    assert set(json.loads((directory / "rewritten.json").read_text(encoding="utf-8"))) <= MAY_BE_REWRITTEN


@pytest.mark.parametrize(
    "arguments",
    [
        (),
        ("-p", "no:coord", "-k", "not fixture"),
        pytest.param(PLUGIN, marks=pytest.mark.slow),
        pytest.param(("-n", "1"), marks=pytest.mark.slow),
    ],
    ids=["by itself", "disabled", "by -p", "xdist"],
)
def test_pytest_rewrites_the_users_modules_but_not_the_library(
    tmp_path: Path, installed: Path, arguments: tuple[str, ...]
) -> None:
    check_rewriting(tmp_path, installed, *arguments)


@pytest.mark.slow
def test_an_editable_installation_is_not_rewritten(tmp_path: Path, installed: Path) -> None:
    information = installed / "coord-0.dist-info"
    write(information, "__editable__.coord-0.pth,,\n", "RECORD")
    write(information, json.dumps({"url": HOME.as_uri(), "dir_info": {"editable": True}}), "direct_url.json")
    check_rewriting(tmp_path, installed)


def test_a_users_test_package_named_coord_is_rewritten(tmp_path: Path) -> None:
    package = tmp_path / "tests" / "coord"
    package.mkdir(parents=True)
    write(package, "", "__init__.py")
    write(package, "def test_it():\n    number = 1\n    assert number == 2, __name__\n")
    code, text = run(tmp_path, *PLUGIN, "--import-mode=importlib")
    assert (code, "AssertionError: coord.test_it" in text, "assert 1 == 2" in text) == (1, True, True), text


OUTSIDE_PYTEST = """
import sys

class Recorder:
    def find_spec(self, name, path=None, target=None):
        seen.add(name)

seen = set()
sys.meta_path.insert(0, Recorder())
import coord.testing.group
assert "pytest" not in sys.modules
assert {"coord._entry_points.node", "coord.testing.group"} <= seen
"""


def test_other_import_hooks_see_the_library_outside_pytest() -> None:
    """The child inherits pytest's environment variables, as a server that a user's test starts would."""
    subprocess.run([sys.executable, "-c", OUTSIDE_PYTEST], cwd=HOME, timeout=LONG_WAIT, check=True)


def test_the_unused_plugin_imports_almost_nothing(tmp_path: Path) -> None:
    write(
        tmp_path,
        "import sys\ndef test_it():\n"
        "    print('loaded', sorted(name for name in sys.modules if name.startswith('coord.testing')))\n",
    )
    code, text = run(tmp_path, *PLUGIN, "-s")
    assert code == 0, text
    found = re.search(r"loaded \[(.*)\]", text)
    assert found, text
    # `coord.testing.autoload` is loaded only if coord is installed.
    assert {name.strip("' ") for name in found[1].split(",")} <= {
        "coord.testing",
        "coord.testing.autoload",
        "coord.testing.plugin",
    }


FAILING = """
def test_one(coord_virtual_group):
    coord_virtual_group.kill("a")
    assert coord_virtual_group["b"].config.put("k", 1) == 0

def test_two(coord_group):
    coord_group.leader(timeout=30)
    assert coord_group is None
"""


def test_a_failure_shows_the_group_and_its_seed(tmp_path: Path) -> None:
    write(tmp_path, FAILING)
    code, text = run(tmp_path, *PLUGIN)
    assert (code, "2 failed" in text) == (1, True), text
    assert re.search(r"- coord -\S*\ncoord.testing.Group\(a, b, c; virtual time, seed \d+\)", text), text
    assert "  a: it was killed" in text
    assert re.search(r"coord.testing.Group\(a, b, c; real time, seed \d+\).*\n  a: (leads|follows [bc]), term", text)


def seeds(text: str) -> list[str]:
    return re.findall(r"^coord.testing.Group\(.*seed (\d+)\)", text, re.MULTILINE)


@pytest.mark.slow
def test_the_seed_comes_from_the_name_and_can_be_given(tmp_path: Path) -> None:
    write(tmp_path, FAILING)
    (tmp_path / "deeper").mkdir()
    write(tmp_path / "deeper", FAILING, "test_other.py")
    first = seeds(run(tmp_path, *PLUGIN, "test_it.py")[1])
    assert len(set(first)) == 2
    assert seeds(run(tmp_path / "deeper", *PLUGIN)[1]) == first, "the seeds depend on the directory"
    assert seeds(run(tmp_path, *PLUGIN, "test_it.py", "--coord-seed=11")[1]) == ["11", "11"]


def test_an_invalid_marker_is_an_error(tmp_path: Path) -> None:
    write(
        tmp_path,
        "import pytest\n@pytest.mark.coord(5)\ndef test_one(coord_group):\n    pass\n"
        "@pytest.mark.coord(member=5)\ndef test_two(coord_group):\n    pass\n"
        "@pytest.mark.coord(members=4)\ndef test_three(coord_group):\n    pass\n",
    )
    code, text = run(tmp_path, *PLUGIN)
    assert (code, "3 errors" in text) == (1, True), text
    assert "takes named arguments only, not (5,)" in text
    assert "unexpected keyword argument 'member'" in text
    assert "members must be an odd number from 1 to 25, got 4" in text


def test_the_code_in_the_documentation_runs(tmp_path: Path) -> None:
    # Blocks that start with a file name form one project, which test_in_memory.py runs.
    found = [block for block in blocks(DOCS) if not block.startswith("# ")]
    for number, block in enumerate(found):
        # A block without a test runs when it is imported.
        extra = "" if "def test_" in block else "\ndef test_it_was_imported():\n    pass\n"
        write(tmp_path, block + extra, f"test_block_{number}.py")
    code, text = run(tmp_path, *PLUGIN)
    count = sum(max(1, block.count("def test_")) for block in found)
    assert (code, f"{count} passed" in text) == (0, True), text
    assert len(found) == 5


def test_the_names_in_the_documentation_exist() -> None:
    for name in re.findall(r"\b(?:coord_)?group\.(\w+)", DOCS):
        assert hasattr(coord.testing.Group, name), name
    for name in re.findall(r"^\| `(coord_\w+)` \|", DOCS, re.MULTILINE):
        assert hasattr(coord.testing.plugin, name), name


@pytest.mark.slow
def test_the_example_runs_under_pytest(tmp_path: Path) -> None:
    write(tmp_path, EXAMPLE.read_text(encoding="utf-8"), EXAMPLE.name)
    code, text = run(tmp_path, *PLUGIN)
    assert (code, "4 passed" in text) == (0, True), text
