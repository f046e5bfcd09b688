"""`manage.py coord ...`: the `coord` command, for the project's deployment."""

import argparse
import os
import sys
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from coord._entry_points.environment import command_variables
from coord.cli.main import main
from coord.contrib import django as plugin


class Command(BaseCommand):  # type: ignore[misc]
    """Passes its arguments on, because Django's parser would take `--help` and reject the subcommands' options."""

    help = "Inspect and operate the project's coord deployment. Takes the arguments of the coord command."
    requires_system_checks = ()

    def run_from_argv(self, argv: list[str]) -> None:
        # Django has already applied these two options. After "--", they would belong to a program that coord runs.
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--settings")
        parser.add_argument("--pythonpath")
        end = argv.index("--") if "--" in argv else len(argv)
        sys.exit(_run(parser.parse_known_args(argv[2:end])[1] + argv[end:]))

    def print_help(self, prog_name: str, subcommand: str) -> None:
        _run(["--help"])

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        parser.add_argument("args", nargs=argparse.REMAINDER)

    def handle(self, *arguments: str, **options: Any) -> None:
        """Implement `call_command("coord", ...)`."""
        with redirect_stdout(options.get("stdout") or sys.stdout), redirect_stderr(options.get("stderr") or sys.stderr):
            code = _run(arguments)
        if code:
            raise CommandError(f"The coord command failed with exit code {code}.", returncode=code)


def _run(arguments: Sequence[str]) -> int:
    """Run the `coord` command, and return its exit code."""
    # A worker uses the coordinator itself, and its jobs' child processes must not inherit a secret.
    variables = {} if "worker" in arguments[:1] else command_variables(plugin.here)
    previous = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        return main(arguments, application="coord.contrib.django:async_here")
    except SystemExit as error:  # argparse exits after --help and after a usage error
        return int(error.code or 0)
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(previous)
