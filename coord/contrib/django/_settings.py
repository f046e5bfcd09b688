"""Creates the coordinator that Django's settings describe."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from inspect import signature

from django.conf import settings

import coord
from coord._platform import setting_warnings, variables
from coord._platform.callbacks import check_sync
from coord.contrib.django._connections import closing_connections
from coord.errors import ConfigurationError


def from_settings() -> coord.Client:
    """Return `coord.from_env(**settings.COORD)`, with the default data directory."""
    given, known = getattr(settings, "COORD", {}), signature(coord.from_env).parameters
    if not isinstance(given, Mapping):
        raise ConfigurationError(f"settings.COORD is a {type(given).__name__}. Use a dict of arguments for from_env.")
    if unknown := [name for name in given if name not in known]:
        raise ConfigurationError(f"settings.COORD has the unknown key {unknown[0]!r}. Use {', '.join(known)}.")
    setting_warnings.log(_misplaced(given))
    arguments = dict(given)
    if (base := getattr(settings, "BASE_DIR", None)) is not None:
        arguments.setdefault("data_dir", os.path.join(base, "coord-data"))
    if (healthcheck := given.get("healthcheck")) is not None:
        check_sync(healthcheck, "healthcheck")
        # Otherwise, one broken database connection would fail every later check.
        arguments["healthcheck"] = closing_connections(None)(healthcheck)
    try:
        return coord.from_env(**arguments)
    except ConfigurationError as error:
        if not given and not re.search(r"\b[a-z_]+=", str(error)):
            raise  # it concerns only variables
        hint = "In Django, the arguments are the keys of settings.COORD."
        raise ConfigurationError(f"{str(error).removesuffix('.')}. {hint}") from error


def _misplaced(given: Mapping[str, object]) -> list[str]:
    """Return a warning for each Django setting that is written like one of coord's variables, and is not passed on."""
    used = [*given.values(), *map(variables.text, variables.NAMES)]
    warnings = []
    for name in dir(settings):
        key = name.removeprefix(variables.PREFIX).lower()
        is_meant_for_coord = key in signature(coord.from_env).parameters or setting_warnings.names_address(name)
        if not name.startswith(variables.PREFIX) or not is_meant_for_coord or key in given or variables.text(key):
            continue
        if (value := getattr(settings, name)) and value not in used:
            warnings.append(
                f"settings.{name} has no effect. coord reads only settings.COORD and environment variables. Move the "
                'value into that dict, as in COORD = {"endpoints": ...}.'
            )
    return warnings
