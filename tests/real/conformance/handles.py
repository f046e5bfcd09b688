"""The public classes whose objects a coordinator creates."""

import dataclasses
import inspect

import coord
import coord.aio

#: Public classes that no coordinator creates.
NOT_HANDLES = {"FenceGuard", "Keys", "MarkableParticipant", "Participant"}


def handle_classes():
    found = [getattr(module, name) for module in (coord, coord.aio) for name in module.__all__]
    return [
        kind
        for kind in found
        if inspect.isclass(kind)
        and not (issubclass(kind, BaseException | tuple) or dataclasses.is_dataclass(kind))
        and kind.__name__ not in NOT_HANDLES
    ]
