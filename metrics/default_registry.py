"""A sentinel that stands for prometheus_client's global registry.

It lets `registry` default to the global registry without importing prometheus_client.
"""

from typing import TYPE_CHECKING, Any

__all__ = ["GLOBAL_REGISTRY", "Registry", "Unset"]

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry as Registry
else:
    Registry = Any  # so that `typing.get_type_hints` works on the entry points


class Unset:
    def __repr__(self) -> str:
        return "the global registry"


GLOBAL_REGISTRY = Unset()
