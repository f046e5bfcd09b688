"""Only the lines that releasing.md lists hold the name of the distribution, so that the owner can choose another."""

import configparser
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.checkout import ROOT
from support.pages import read

CONFIG = configparser.ConfigParser()
CONFIG.read(ROOT / "setup.cfg", encoding="utf-8")
NAME = CONFIG["metadata"]["name"]
#: The name as a wheel's file spells it.
FILE_NAME = re.sub(r"[-_.]+", "_", NAME).lower()
#: The file and the text of each row in the table of releasing.md.
LISTED = [
    (path, text.replace("FILE_NAME", FILE_NAME).replace("NAME", NAME))
    for path, text in re.findall(r"(?m)^\| `([^`]+)` \| `([^`]*NAME[^`]*)` \|$", read("releasing"))
]
DIRECTORIES = ".ci .github benchmarks coord docs examples integrations metrics tests transports"
SUFFIXES = {"", ".cfg", ".in", ".ini", ".md", ".py", ".sh", ".toml", ".txt", ".yaml", ".yml"}

# The import's name counts too. After a change of the name, such a use would install or find another project.
_ANY = f"(?:{'|'.join(map(re.escape, {'coord', NAME, FILE_NAME}))})"
_NAME = rf"(?<![\w./-]){_ANY}"
_WHOLE = rf"{_NAME}(?![\w./-])"
_EXTRAS = "|".join(CONFIG["options.extras_require"])
USE = re.compile(
    rf"""(?x)
      {_NAME}\[(?:{_EXTRAS})\b
    | {_NAME}(?:[=~>]=\d|\ @\ )
    | (?<![\w-]){_ANY}-[\w.*{{}}-]+\.(?:whl|tar\.gz)
    | \b(?:pip[3x]?\ (?:install|download|show|uninstall|wheel)|(?:uv|poetry|pdm)\ add|uv\ tool\ install|uvx)
      \ (?:[^\s`&;\#]+\ )*?['"]?{_WHOLE}
    | "(?:install|download|--find-links)",.*"{_WHOLE}"
    | \b(?:version|distribution|metadata|requires)\(['"]{_WHOLE}['"]\)
    | pypi\.org/(?:project|p|simple)/{_WHOLE}
    """
)
#: A faster search, which finds every line that may have a use.
MENTION = re.compile(rf"{_ANY}(?![\w./])")
#: In a file that lists requirements, the bare name is a use too.
REQUIREMENT = re.compile(rf"""["']{_WHOLE}["']|{{ {_WHOLE} =|^{_WHOLE}""")


def uses_name(file: str, line: str) -> bool:
    lists_requirements = re.fullmatch(r"pyproject\.toml|.*requirements.*\.(txt|in)", file)
    return bool(USE.search(line) or (lists_requirements and REQUIREMENT.search(line)))


def files() -> Iterator[Path]:
    yield from ROOT.iterdir()
    for directory in DIRECTORIES.split():
        for path in (ROOT / directory).rglob("*"):
            parents = path.relative_to(ROOT / directory).parts[:-1]
            if not any(part == "build" or part.startswith(".") or part.endswith(".egg-info") for part in parents):
                yield path


def test_the_listed_lines_agree() -> None:
    assert ("setup.cfg", f"name = {NAME}") in LISTED
    for path, text in LISTED:
        whole = rf"(?<![\w-]){re.escape(text)}(?![\w-])"
        assert len(re.findall(whole, (ROOT / path).read_text(encoding="utf-8"))) == 1, (path, text)


def test_nothing_else_depends_on_the_name() -> None:
    """This includes error messages, which must not advise installing a name that may belong to another project."""
    found = {
        (path.relative_to(ROOT).as_posix(), line)
        for path in files()
        if path.suffix in SUFFIXES and path.is_file() and path != Path(__file__)
        for line in path.read_text(encoding="utf-8", errors="replace").splitlines()
        if MENTION.search(line) and uses_name(path.name, line)
    }
    unlisted = {(path, line) for path, line in found if not any(path == at and text in line for at, text in LISTED)}
    assert sorted(unlisted) == []
    assert {path for path, _ in found} == {path for path, _ in LISTED} - {"setup.cfg"}


def test_no_extra_or_environment_requires_the_distribution() -> None:
    tox = configparser.ConfigParser()
    tox.read(ROOT / "tox.ini", encoding="utf-8")
    lists = [CONFIG["options"]["install_requires"], *CONFIG["options.extras_require"].values()]
    lists += [section.get("deps", "") for section in tox.values()]
    assert [line for line in "\n".join(lists).splitlines() if re.match(_WHOLE, line)] == []


@pytest.mark.parametrize(
    ("file", "line", "expected"),
    [
        ("extras.py", "raise ConfigurationError(\"Run pip install 'coord[etcd]'\")", True),
        ("checks.py", 'metadata.version("coord")', True),
        ("Dockerfile", "RUN pip install --no-cache-dir flask coord gunicorn", True),
        ("page.md", "Run `uv add coord`.", True),
        ("page.md", "./vendor/coord-1.0-py3-none-any.whl", True),
        ("wine.py", 'run(*install, "--find-links", wheels, "coord")', True),
        ("requirements.txt", "coord", True),
        ("pyproject.toml", 'dependencies = ["patroni", "coord"]', True),
        ("page.md", "pip install . && .venv/bin/coord demo", False),
        ("page.md", "Run `pip install .` in a clone of coord", False),
        ("page.md", "pip wheel --no-deps /path/to/coord", False),
        ("pyproject.toml", 'name = "patroni-coord"', False),
    ],
)
def test_uses_of_the_name_are_detected(file: str, line: str, expected: bool) -> None:
    assert uses_name(file, line) is expected
