"""Shared parts of the campaigns' command lines: selecting cases, running them, and formatting their results."""

import shutil
import tempfile
import traceback
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path


class Runner:
    """Runs each case in a temporary directory, which is kept if the case fails or `keep` is set."""

    def __init__(self, campaign: str, *, keep: bool = False) -> None:
        self._prefix, self._keep = f"coord-{campaign}-", keep
        self._attempts = 0
        self.failures: list[tuple[str, Exception]] = []

    def attempt[T](self, name: str, case: Callable[[Path], T]) -> T | None:
        """Return the result of `case`. If it raises, print and record the failure, and return None."""
        self._attempts += 1
        directory = Path(tempfile.mkdtemp(prefix=self._prefix))
        print(f"... {name}, in {directory}", flush=True)
        try:
            result = case(directory)
        except Exception as error:
            traceback.print_exc()
            print(f"FAILED: {name}. Its files are in {directory}.", flush=True)
            self.failures.append((name, error))
            return None
        if not self._keep:
            shutil.rmtree(directory)
        return result

    def finish(self) -> int:
        """Print a summary, and return the command's exit code."""
        failed = [name for name, _ in self.failures]
        print(f"{self._attempts - len(failed)} of {self._attempts} passed" + (f"; failed: {failed}" if failed else ""))
        return int(bool(failed))


def matches(name: str, words: Iterable[str]) -> bool:
    return all(word in name for word in words)


def print_row(head: Sequence[str], cells: Sequence[str]) -> None:
    """Print one row as progress output, each cell with its column's title."""
    print("    " + ", ".join(f"{title}: {cell}" for title, cell in zip(head, cells, strict=True)), flush=True)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format the rows as a Markdown table."""
    return "\n".join(map(table_row, [head, ["---"] * len(head), *rows]))


def table_row(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"
