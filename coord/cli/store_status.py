"""Prints `coord status` for a group in PostgreSQL or etcd, once or continuously."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from typing import Any

from coord._backends.control.errors import OK
from coord.cli.output import RED, Canvas, complain, print_json, printable, style

Summary = dict[str, Any]
_Format = Callable[[Summary], list[str]]


def show(args: argparse.Namespace, summaries: Generator[Summary | Exception, None, None], lines_of: _Format) -> int:
    """Print the first summary, or all of them with --watch. An exception stands for a summary that is missing."""
    with closing(summaries):
        first = next(summaries)
        if isinstance(first, Exception):
            raise first
        if not args.watch:
            _print(first, args.output, lines_of)
            return OK
        with suppress(KeyboardInterrupt):
            _watch(first, summaries, args, lines_of)
    return OK


def _print(summary: Summary, form: str, lines_of: _Format) -> None:
    if form == "json":
        print_json(summary)
    else:
        print("\n".join(lines_of(summary)), flush=True)


def _watch(
    latest: Summary | Exception, summaries: Iterator[Summary | Exception], args: argparse.Namespace, lines_of: _Format
) -> None:
    canvas, was_failing = Canvas(sys.stdout), False
    draws = canvas.live and args.output == "table"
    try:
        while True:
            if draws:
                lines = (
                    lines_of(latest) if isinstance(latest, dict) else [style(printable(f"{latest} (retrying)"), RED)]
                )
                canvas.draw([*lines, "", f"every {args.interval:g} s until Ctrl-C"])
            elif isinstance(latest, dict):
                _print(latest, args.output, lines_of)
            elif not was_failing:
                complain(f"{latest} (retrying)")
            time.sleep(args.interval)
            was_failing, latest = not isinstance(latest, dict), next(summaries)
    finally:
        if draws:
            canvas.finish()
