"""The `coord` command-line tool, with one module per group of subcommands. The library does not depend on it."""
