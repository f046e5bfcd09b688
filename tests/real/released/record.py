"""Records how the ordinary programs behave on a release, which is taken from git."""

import argparse
import io
import json
import os
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from real.released.behaviour import PROGRAMS, Behaviour, missing_modules, observe
from support.releases import unpack

RECORD = Path(__file__).with_name("stored") / "programs.json"


class Record(NamedTuple):
    release: str
    programs: dict[str, Behaviour]


def load(path: Path = RECORD) -> Record:
    stored = json.loads(path.read_text())
    return Record(stored["release"], {name: Behaviour(**fields) for name, fields in stored["programs"].items()})


def save(record: Record, path: Path) -> None:
    """Write one line for each program, so that a diff of two records names the programs that differ."""
    lines = [f'    "{name}": {json.dumps(one._asdict())}' for name, one in sorted(record.programs.items())]
    programs = ",\n".join(lines)
    path.write_text(f'{{\n  "release": "{record.release}",\n  "programs": {{\n{programs}\n  }}\n}}\n')


def observe_release(commit: str, names: list[str], directory: Path) -> dict[str, Behaviour]:
    """Run the programs on a release, three at a time. The release is unpacked in `directory`."""
    with ThreadPoolExecutor(3) as pool:
        return dict(zip(names, pool.map(partial(observe, release=unpack(commit, directory)), names), strict=True))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python tests record-programs", description=__doc__)
    parser.add_argument("commit", help="the release, as tests/support/releases.py names it")
    parser.add_argument("names", nargs="*", metavar="PROGRAM", help="update only these programs; default: all")
    parser.add_argument("--output", type=Path, default=RECORD, help="default: the record that the tests read")
    arguments = parser.parse_args()
    names = arguments.names or list(PROGRAMS)
    if unknown := [name for name in names if name not in PROGRAMS]:
        parser.error(f"there is no program {unknown[0]!r}")
    if missing := sorted({module for name in names for module in missing_modules(name)}):
        parser.error(f"the programs need {', '.join(missing)}. Install the extra 'test'.")
    kept = Record(arguments.commit, {})
    if arguments.names and arguments.output.exists():
        kept = load(arguments.output)
    if kept.release != arguments.commit:
        parser.error(f"the other programs were recorded on {kept.release}. Record all programs.")
    # A background job ignores SIGINT, and the programs would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # The programs' logs help with a new program, but those of all programs are too long to read.
    logs = sys.stdout if arguments.names else io.StringIO()
    with tempfile.TemporaryDirectory() as directory, redirect_stdout(logs):
        if os.environ.pop("PYTHONDONTWRITEBYTECODE", ""):  # each program would compile the release again
            os.environ["PYTHONPYCACHEPREFIX"] = f"{directory}/compiled"
        try:
            observed = observe_release(arguments.commit, names, Path(directory))
        except pytest.skip.Exception as error:
            parser.error(str(error))
    save(Record(arguments.commit, kept.programs | observed), arguments.output)


if __name__ == "__main__":
    main()
