"""The `patroni-coord` command."""

import argparse
import logging
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import patroni.postgresql  # noqa: F401  # Patroni 5.0 has an import cycle, which fails if it starts at the validator
import yaml
from patroni import dcs, validator
from patroni.config import Config
from patroni.exceptions import PatroniException

import coord
from patroni_coord import joining, settings


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="patroni-coord", description="Patroni without etcd.")
    commands = parser.add_subparsers(dest="command", required=True)
    validate = commands.add_parser("validate", help="check Patroni's configuration, including the coord section")
    validate.add_argument("file", nargs="?", default="", help="file or directory (default: only the environment)")
    validate.add_argument("--only-coord", action="store_true", help="skip Patroni's check of the other sections")
    member = commands.add_parser("member", help="run this machine's member until interrupted, even without Patroni")
    member.add_argument("file", nargs="?", default="", help="Patroni's configuration, as for validate")
    given = parser.parse_args(arguments)
    try:
        if given.command == "member":
            _run_member(given.file)
        else:
            print(_validate(given.file, given.only_coord))
    except (coord.CoordError, PatroniException, ImportError, OSError, yaml.YAMLError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


def _validate(file: str, only_coord: bool) -> str:
    config = _load(file)
    stores = {module.rpartition(".")[2] for module in dcs.dcs_modules()}
    others = sorted(stores.intersection(config) - {"coord"})
    problems = [f"{name} is configured beside coord, but Patroni uses only one store. Remove it." for name in others]
    if "coord" not in stores:
        problems.append("Patroni cannot find coord. Install both in one virtual environment.")
    try:
        chosen = settings.read({**config["coord"], "name": config.get("name", "unnamed")})
        chosen.check()
        _check_place(chosen.data_dir, (config.get("postgresql") or {}).get("data_dir"))
    except coord.ConfigurationError as error:
        problems.append(str(error))
    if not only_coord:
        problems += _found_by_patroni({name: value for name, value in config.items() if name not in {"coord", *stores}})
    if problems:
        raise coord.ConfigurationError("\n".join(problems))
    return f"ok: {chosen.name} is a {'member' if chosen.bind else 'client'} of group {chosen.group}"


def _run_member(file: str) -> None:
    """Run the member until SIGINT or SIGTERM. It is shared with the Patroni of this machine, if that runs too."""
    config = _load(file)
    chosen = settings.read({**config["coord"], "name": config.get("name") or ""})
    if not chosen.name or not chosen.bind:
        raise coord.ConfigurationError("This configuration has no member to run. It needs name and coord.bind.")
    _check_owner(Path(str(chosen.data_dir)))
    logging.basicConfig(format="%(asctime)s %(levelname)s: %(message)s")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), joining.enter(chosen) as handle:
        if not joining.runs_member(handle):
            raise coord.Unavailable(f"Member {chosen.name!r} was not started. Fix the error above, and try again.")
        print(f"ok: member {chosen.name} is running; stop it with Ctrl-C", flush=True)
        handle.wait()


def _check_owner(directory: Path) -> None:
    """Reject a user whose files Patroni could not open afterwards."""
    if not directory.is_dir() or directory.stat().st_uid != os.geteuid():
        raise coord.ConfigurationError(
            f"coord.data_dir {directory} is missing or belongs to another user. Run this command as Patroni's user, "
            "on a machine where Patroni has run."
        )


def _load(file: str) -> dict[str, Any]:
    """Return the configuration from the file and the environment, as Patroni passes it to its own validator."""
    if file:
        os.stat(file)  # Patroni silently ignores a missing file
    config: dict[str, Any] = {}
    try:
        Config(file, validator=config.update)
    except (AttributeError, TypeError, ValueError) as error:
        raise coord.ConfigurationError(f"Patroni cannot parse this configuration: {error}") from error
    if not isinstance(config.get("coord"), dict):
        raise coord.ConfigurationError("The coord section is missing. Add it, or set PATRONI_COORD_GROUP=patroni.")
    return config


def _check_place(own: str | None, postgres: object) -> None:
    if not own or not isinstance(postgres, str):
        return
    ours, theirs = Path(own).resolve(), Path(postgres).resolve()
    if ours.is_relative_to(theirs):
        raise coord.ConfigurationError(
            "coord.data_dir is inside postgresql.data_dir, which Patroni copies and deletes. Move it outside."
        )
    if theirs.is_relative_to(ours):
        raise coord.ConfigurationError(
            "postgresql.data_dir is inside coord.data_dir, which is moved away after a dismissal. Give coord "
            "its own directory."
        )


def _found_by_patroni(config: dict[str, Any]) -> list[str]:
    validator.populate_validate_params(ignore_listen_port=True)  # so that a running Patroni can be checked
    # Patroni's validator requires a store that it knows. It makes no connection to check this one.
    return list(validator.schema({**config, "kubernetes": {"labels": {}}}) or ())
