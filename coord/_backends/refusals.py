"""The errors for features that need members, in a group that is stored in etcd or PostgreSQL."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, ClassVar, NoReturn

from coord._features.calls.caller import Feature
from coord.errors import Unsupported


def unsupported_on(store: str, instead_of_cluster: str) -> dict[Feature, str]:
    """Return the features that `store` lacks, each with the message of its error."""
    refused = f"not supported on {store}. Nothing was done."
    return {
        "cluster": f"`cluster` is {refused} {instead_of_cluster}",
        "registers": f"Registers and decisions are {refused} Use config.compare_and_set or config.setdefault instead.",
        "transactions": (
            f"Transactions with participants are {refused} To change only the config map, use config.transaction()."
        ),
    }


def _refusal(feature: Feature) -> Callable[..., NoReturn]:
    def refuse(view: RefusingView, /, *arguments: Any, **keywords: Any) -> NoReturn:
        raise Unsupported(view.unsupported[feature])

    return refuse


class RefusingView:
    """The methods of `GroupView` that need members."""

    unsupported: ClassVar[Mapping[Feature, str]]

    history = transfer = change = _refusal("cluster")
    stem = transaction = transactions = await_decision = _refusal("transactions")
    operate = _refusal("registers")
