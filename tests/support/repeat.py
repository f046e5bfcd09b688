"""Repeats tests while all cores are busy, to find those that fail by chance. Exits with 1 if any round fails.

By default it repeats the tests in tests/real that differ from the base revision, whether or not they are committed.
Arguments after -- go to pytest.
"""

import argparse
import ast
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support.checkout import ROOT

#: Spins until its parent exits, so that no load remains even after a SIGKILL.
_SPIN = "import os, sys\nwhile os.getppid() == int(sys.argv[1]): sum(range(100_000))"


def changed_tests(root: Path, base: str) -> list[str]:
    """Return pytest's ids of the real tests that have changed in the checkout `root` since it branched from `base`."""

    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments], cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout

    def files(*arguments: str) -> list[str]:
        return git(*arguments, "-z", "--", "tests/real/*.py", "tests/support/*.py").split("\0")[:-1]

    start = git("merge-base", base, "HEAD").strip()
    modified = files("diff", start, "--name-only", "--no-renames", "--diff-filter=M")
    added = files("diff", start, "--name-only", "--no-renames", "--diff-filter=A")
    untracked = files("ls-files", "--others", "--exclude-standard")
    tests = []
    for path in sorted(modified + added + untracked):
        if Path(path).name.startswith("test_"):
            old = git("show", f"{start}:{path}") if path in modified else ""
            tests += [f"{path}::{name}" for name in _affected_tests(old, (root / path).read_text())]
        else:
            print(f"{path} has changed too. To repeat the tests that use it, pass their names.")
    return tests


def _affected_tests(old: str, new: str) -> list[str]:
    """Return the tests in the source `new` that have changed, or that use a changed definition of the same file."""
    unchanged = set(map(ast.dump, ast.parse(old).body))
    module = ast.parse(new)
    body = module.body[1:] if ast.get_docstring(module) else module.body
    statements = [each for each in body if not isinstance(each, ast.Import | ast.ImportFrom)]
    affected = [each for each in statements if ast.dump(each) not in unchanged]
    for statement in affected:  # the list grows, which finds indirect users
        names = _defined_by(statement)
        affects_all = not names or "pytestmark" in names or "autouse=True" in ast.unparse(statement)
        affected += [each for each in statements if each not in affected and (affects_all or names & _used_by(each))]
    defined = [name for each in statements if each in affected for name in _defined_by(each)]
    return [name for name in defined if name.startswith(("test_", "Test"))]


def _defined_by(statement: ast.stmt) -> set[str]:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    return {node.id for node in ast.walk(statement) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}


def _used_by(statement: ast.stmt) -> set[str]:
    """Return the names that `statement` mentions. A parameter or a string may name a fixture."""
    fields = {ast.Name: "id", ast.arg: "arg", ast.Constant: "value"}
    return {getattr(node, fields[type(node)]) for node in ast.walk(statement) if type(node) in fields}


@contextmanager
def cpu_load(processes: int) -> Iterator[None]:
    with ExitStack() as stack:
        for _ in range(processes):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-S", "-c", _SPIN, str(os.getpid())]))
            stack.callback(process.kill)
        yield


def _run_round(title: str, arguments: list[str]) -> int:
    """Run pytest once, and return its exit status. Keep the output unless the round passes."""
    with tempfile.NamedTemporaryFile(prefix="coord-repeat-", suffix=".log", delete=False) as log:
        command = [sys.executable, "-m", "pytest", "-m", "", "-rfEs", *arguments]
        status = subprocess.run(command, stdout=log, stderr=subprocess.STDOUT).returncode
    lines = Path(log.name).read_text(errors="replace").strip().splitlines() or ["no output"]
    print(f"{title}: {lines[-1].strip('= ')}", flush=True)
    if status == 0:
        os.unlink(log.name)
    else:
        failures = [line for line in lines if line.startswith(("FAILED ", "ERROR tests"))]
        print(*failures, f"The output is in {log.name}", sep="\n", flush=True)
    return status


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python tests repeat", description=__doc__)
    parser.add_argument("tests", nargs="*", metavar="TEST", help="a directory, a file or FILE::FUNCTION")
    parser.add_argument("--base", default="main", metavar="REVISION", help="the base revision (default: main)")
    parser.add_argument("--rounds", type=int, default=10, help="runs of each test (default: 10)")
    parser.add_argument(
        "--load", type=int, default=2 * (os.cpu_count() or 1), help="busy processes (default: 2 a core)"
    )
    parser.add_argument("--list", action="store_true", help="only print the selected tests")
    separator = arguments.index("--") if "--" in arguments else len(arguments)
    options = parser.parse_intermixed_args(arguments[:separator])
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    try:
        tests = options.tests or [os.path.relpath(ROOT / test) for test in changed_tests(ROOT, options.base)]
    except subprocess.CalledProcessError:
        parser.error(f"Cannot compare the checkout with {options.base!r}. Pass another --base, or name the tests.")
    print("\n".join(tests) or f"No real test differs from {options.base}. Pass --base, or name the tests.", flush=True)
    if options.list or not tests:
        return 0
    failed = 0
    with cpu_load(options.load):
        for number in range(1, options.rounds + 1):
            status = _run_round(f"round {number} of {options.rounds}", tests + arguments[separator + 1 :])
            if status > 1:
                return 1  # pytest was interrupted or could not run the tests
            failed += status != 0
    print(f"{failed} of {options.rounds} rounds failed.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
