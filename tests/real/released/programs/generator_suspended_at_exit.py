"""Exits while a generator of the main thread is suspended inside a block."""

import coord

here = coord.from_env(data_dir="shared")


def read_rows():
    with here.lock("table"):
        yield "first row"
        yield "second row"


rows = read_rows()
print(next(rows))
print("exiting")
