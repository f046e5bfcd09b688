"""Lists the whole config map, including coord's own keys, which a listing without a prefix omits."""

from typing import Any

from coord._consensus.names import OWN_PREFIX


def all_items(config, **consistency) -> dict[str, Any]:
    """Return every key with its value, sorted by key. This takes two reads, with the arguments of `ConfigMap.items`."""
    return dict(sorted((dict(config.items(**consistency)) | dict(config.items(OWN_PREFIX, **consistency))).items()))


def all_keys(config, **consistency) -> list[str]:
    return sorted({*config.keys(**consistency), *config.keys(OWN_PREFIX, **consistency)})
