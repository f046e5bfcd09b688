"""Reads the command's settings from flags, variables and files."""

import argparse

from coord._backends.settings import Settings
from coord.cli.cluster.settings import add_arguments, settings_of


def read(*flags: str, **environment: str) -> Settings:
    parser = argparse.ArgumentParser()
    add_arguments(parser)
    return settings_of(parser.parse_args(flags), environment)
