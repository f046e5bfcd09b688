"""Derives lock names from positions, on functions that take `hold` and have an annotation that is never defined."""

import functools

import coord

here = coord.from_env(data_dir="shared")


def with_database(fn):
    return functools.wraps(fn)(lambda *arguments, **keywords: fn("database", *arguments, **keywords))


@here.locked(lambda customer, *_: f"customer/{customer}")
@with_database
def charge(database, customer, amount=0, *, hold) -> "Invoice":  # noqa: F821
    return hold.name


class Billing:
    @here.locked(lambda _, who, *rest: f"refund/{who}/{rest}")
    def refund(self, hold, customer, amount=5):
        return hold.name


with here:
    print(charge("ada", 100), Billing().refund("ada"))
    print("exiting")
