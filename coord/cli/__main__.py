"""The entry point of the `coord` command, which can also be run as `python -m coord.cli`."""

import sys

from coord.cli.main import main as main

if __name__ == "__main__":
    sys.exit(main())
