"""Tracebacks and reprs never name an exception class that users cannot look up."""

import pickle
import traceback

import pytest

import coord
from coord._backends.etcd.gateway import NoLease, _LoggedOut
from coord._extensions.transactions.three_phase import _NeedsDurableMember
from coord._features.usage.arguments import _AddressError
from coord._features.usage.guesses import _UnsupportedError


@pytest.mark.parametrize(
    ("private", "public"),
    [
        (_AddressError, TypeError),
        (_UnsupportedError, TypeError),
        (_NeedsDurableMember, coord.ConfigurationError),
        (_LoggedOut, coord.Unavailable),
        (NoLease, coord.CoordError),
    ],
    ids=range(5),
)
def test_a_private_class_appears_as_its_public_base(private, public):
    error = private("It failed.")
    error.add_note("A note.")
    expected = public("It failed.")
    expected.add_note("A note.")
    assert repr(error) == repr(expected)
    assert traceback.format_exception_only(error) == traceback.format_exception_only(expected)
    copy = pickle.loads(pickle.dumps(error))
    assert (repr(copy), vars(copy)) == (repr(expected), vars(expected))
    assert all(isinstance(copy, base) for base in private.__bases__)


def test_an_application_keeps_the_name_of_its_own_subclass():
    class _Own(coord.Unavailable):
        pass

    assert repr(_Own("It failed.")) == "_Own('It failed.')"
