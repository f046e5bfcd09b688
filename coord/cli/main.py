"""Runs a `coord` subcommand, and reports any error as a one-line message and an exit code."""

import io
import os
import sys
from collections.abc import Sequence

from coord._backends.control.errors import FAILED, USAGE, CommandError, exit_code
from coord.cli.output import INTERRUPTED, Interrupted, complain
from coord.errors import CoordError


def main(arguments: Sequence[str] | None = None, *, application: str = "") -> int:
    """Run the command line and return the exit code. Usage errors and `--help` raise SystemExit, as in argparse.

    application: the default argument of `coord worker`.
    """
    arguments = sys.argv[1:] if arguments is None else arguments
    # The parent may have closed stdout or stderr. Redirect them to /dev/null, so that no other file gets their file
    # descriptors.
    sys.stdout = sys.stdout or os.fdopen(os.open(os.devnull, os.O_WRONLY), "w")
    sys.stderr = sys.stderr or os.fdopen(os.open(os.devnull, os.O_WRONLY), "w")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # As on stderr, text that the locale cannot encode must not crash the command.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        return _run(arguments, application)
    except Interrupted as interruption:
        return interruption.exit_code
    except KeyboardInterrupt:
        return INTERRUPTED
    except (CommandError, CoordError) as error:
        complain(error)
        return exit_code(error)
    except UnicodeEncodeError as error:  # Python keeps invalid bytes of arguments and variables as lone surrogates
        complain(f"{error.object.strip()!r} is not valid UTF-8. Check the encoding of the terminal or script.")
        return USAGE
    except OSError as error:  # last, as some of the errors above are OSErrors too
        # Python flushes stdout once more at exit, which must not fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        # Do not report a reader that stops early, as in `coord ls | head`.
        if not isinstance(error, BrokenPipeError):
            complain(error)
        return FAILED


def _run(arguments: Sequence[str], application: str) -> int:
    # Imported here, so that Ctrl-C during the import prints no traceback.
    from coord.cli.commands import build_parser, prepare

    try:
        parser = build_parser(*arguments[:1])
        if not arguments:
            parser.print_help(sys.stderr)
            return USAGE
        if arguments[0].startswith("-") and not arguments[0].startswith(("-h", "--h", "--v")):
            parser.error(f"{arguments[0]!r} must come after the command. Use 'coord COMMAND [options]'.")
        args = parser.parse(arguments)
        args.default_application = application
        prepare(arguments[0], args)
        code: int = args.func(args)
        return code
    finally:
        # Flush here rather than at exit, where a broken pipe or a full disk could not be handled.
        sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
