"""Passes the options of a public function to the next layer, without listing them a second time.

A public function spells out its options, because `inspect.signature`, editors and the reference show them. It passes
its `locals()` to one of these functions, which select by name, because a debugger may add variables of its own.
"""

from collections.abc import Mapping
from typing import Any, cast


def options_in[Options](kind: type[Options], variables: Mapping[str, Any]) -> Options:
    """Return the variables that the TypedDict `kind` declares."""
    return cast("Options", {name: variables[name] for name in kind.__annotations__})


def keywords_of(function: Any, variables: Mapping[str, Any]) -> dict[str, Any]:
    """Return the variables that are optional keyword-only parameters of the undecorated `function`."""
    return {name: variables[name] for name in function.__kwdefaults__}
