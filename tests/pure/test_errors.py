"""The exception hierarchy, which is part of the public API."""

import pickle
import traceback

import pytest

import coord
from coord import errors
from coord.errors import with_kind

#: Every public error, with its built-in base classes.
TREE: dict[str, tuple[type[BaseException], ...]] = {
    "Unavailable": (TimeoutError,),
    "OutcomeUnknown": (TimeoutError,),
    "Conflict": (),
    "LockTimeout": (TimeoutError,),
    "LockLost": (),
    "LeadershipLost": (),
    "StaleToken": (),
    "NotHeld": (RuntimeError,),
    "AlreadyHeld": (RuntimeError,),
    "QuotaExceeded": (),
    "QueueFull": (),
    "Compacted": (),
    "UnstorableValue": (ValueError,),
    "TooStale": (),
    "ConfigurationError": (ValueError,),
    "IdentityError": (),
    "StorageError": (OSError,),
    "AuthenticationError": (),
    "ForkedError": (RuntimeError,),
    "ClosedError": (RuntimeError,),
    "Unsupported": (),
    "Moved": (),
    "TransactionAborted": (),
    "HeuristicMixed": (),
}
#: All other errors are permanent.
GROUPS = {
    "RetryableError": "Unavailable LockTimeout QueueFull TooStale",
    "CheckRequiredError": "OutcomeUnknown Conflict Compacted TransactionAborted HeuristicMixed",
    "OwnershipError": "LockLost LeadershipLost StaleToken",
}


def test_the_table_lists_every_error() -> None:
    assert {error.__name__ for error in errors.ERRORS} == {"CoordError", *TREE}
    defined = {name for name, value in vars(errors).items() if isinstance(value, type) and value.__module__ == "coord"}
    assert defined == {
        "CoordError",
        "HandshakeFailed",
        "MembershipError",
        "RegisterUnknown",
        "TransactionInDoubt",
        "PermanentError",
        *GROUPS,
        *TREE,
    }
    assert issubclass(coord.TransactionInDoubt, coord.OutcomeUnknown)


@pytest.mark.parametrize("name", TREE)
def test_each_error_has_the_documented_base_classes(name: str) -> None:
    error = getattr(coord, name)
    group = getattr(coord, next((group for group in GROUPS if name in GROUPS[group].split()), "PermanentError"))
    assert error.__bases__ == (group, *TREE[name])
    assert group.__bases__ == (coord.CoordError,)


@pytest.mark.parametrize("error", [*errors.ERRORS, *errors.GROUPS], ids=lambda error: error.__name__)
def test_each_error_is_public_named_and_explained(error: type[coord.CoordError]) -> None:
    assert getattr(coord, error.__name__) is error
    assert error.__name__ in coord.__all__
    assert error.__doc__
    shown = traceback.format_exception_only(error, error("no quorum of 3 members"))
    if "__str__" in vars(error):  # it builds its message from its fields
        assert shown[0].startswith(f"coord.{error.__name__}: ")
        assert "no quorum of 3 members" in shown[0]
    else:
        assert shown == [f"coord.{error.__name__}: no quorum of 3 members\n"]


def test_no_public_error_is_a_subclass_of_another() -> None:
    for one in errors.ERRORS[1:]:
        assert not [other for other in errors.ERRORS[1:] if one is not other and issubclass(one, other)]


@pytest.mark.parametrize(
    ("error", "attribute", "value"),
    [
        (coord.Conflict("k is at revision 7", entry=("k", 7)), "entry", ("k", 7)),
        (coord.Conflict("k is absent"), "entry", None),
        (coord.Conflict("k is absent", key="k"), "key", "k"),
        (coord.Unavailable("no leader", leader="a"), "leader", "a"),
        (coord.OutcomeUnknown("no answer"), "leader", None),
        (coord.Compacted("watch from 40", revision=40), "revision", 40),
        (coord.StaleToken("stale", resource="r", token=7, newest=9), "newest", 9),
    ],
    ids=lambda value: type(value).__name__,
)
def test_the_attributes_of_an_error_survive_pickling(error: coord.CoordError, attribute: str, value: object) -> None:
    copy = pickle.loads(pickle.dumps(error))
    for kept in (error, copy):
        assert getattr(kept, attribute) == value
        assert str(kept) == error.args[0]


def test_a_storage_error_keeps_the_error_number() -> None:
    assert coord.StorageError(28, "no space left").errno == 28
    assert str(coord.StorageError("segment 4 is damaged at 1024")) == "segment 4 is damaged at 1024"


@pytest.mark.parametrize("cls", [coord.Conflict, coord.QuotaExceeded, coord.OutcomeUnknown])
def test_the_internal_kind_is_not_pickled(cls: type[coord.CoordError]) -> None:
    assert pickle.dumps(with_kind("kind", cls("text"))) == pickle.dumps(cls("text"))
