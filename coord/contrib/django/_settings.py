"""Creates the coordinator that Django's settings describe."""

import os
import re
import sys
from collections.abc import Mapping
from datetime import tzinfo
from inspect import signature

from django.conf import settings
from django.utils import timezone

import coord
from coord._backends.second_group import guard_of
from coord._entry_points.environment import declare_django_default
from coord._settings import setting_warnings, variables
from coord._settings.setting_warnings import Mistake
from coord.errors import ConfigurationError


def from_settings() -> coord.Client:
    """Return `coord.from_env(**settings.COORD)`, with the default data directory."""
    given, known = getattr(settings, "COORD", {}), signature(coord.from_env).parameters
    if not isinstance(given, Mapping):
        raise ConfigurationError(f"settings.COORD is a {type(given).__name__}. Use a dict of arguments for from_env.")
    if unknown := [name for name in given if name not in known]:
        raise ConfigurationError(f"settings.COORD has the unknown key {unknown[0]!r}. Use {', '.join(known)}.")
    misplaced = _misplaced(given)
    setting_warnings.log(f"{mistake.failure} {mistake.remedy}" for mistake in misplaced.values())
    arguments = dict(given)
    if (base := getattr(settings, "BASE_DIR", None)) is not None:
        arguments.setdefault("data_dir", os.path.join(base, "coord-data"))
    try:
        here = coord.from_env(**arguments)
    except ConfigurationError as error:
        if not given and not re.search(r"\b[a-z_]+=", str(error)):
            raise  # it concerns only variables
        hint = "In Django, the arguments are the keys of settings.COORD."
        raise ConfigurationError(f"{str(error).removesuffix('.')}. {hint}") from error
    if "data_dir" in arguments and "data_dir" not in given:
        declare_django_default(here, arguments["data_dir"])
    if guard := guard_of(here):
        # The caller is whichever module first uses the coordinator, and may be outside the project.
        module = sys.modules.get(getattr(settings, "SETTINGS_MODULE", None) or "")
        guard.module = getattr(module, "__file__", None) or guard.module
        guard.finders.append(lambda: [misplaced[name] for name in misplaced if setting_warnings.names_address(name)])
    return here


def project_zone() -> tzinfo | None:
    """Return the zone of settings.TIME_ZONE, or None if the project uses that of the system."""
    return timezone.get_default_timezone() if settings.TIME_ZONE else None


def _misplaced(given: Mapping[str, object]) -> dict[str, Mistake]:
    """Return by name each Django setting that is written like one of coord's variables, and is not passed on."""
    used = [*given.values(), *map(variables.text, variables.NAMES)]
    mistakes = {}
    for name in dir(settings):
        key = name.removeprefix(variables.PREFIX).lower()
        is_meant_for_coord = key in signature(coord.from_env).parameters or setting_warnings.names_address(name)
        if not name.startswith(variables.PREFIX) or not is_meant_for_coord or key in given or variables.text(key):
            continue
        if (value := getattr(settings, name)) and value not in used:
            mistakes[name] = Mistake(
                f"settings.{name} has no effect. coord reads only settings.COORD and environment variables.",
                'Move the value into that dict, as in COORD = {"endpoints": ...}.',
            )
    return mistakes
