"""Each kind of coordinator on a group of one, for tests that must hold for all of them."""

from contextlib import ExitStack

import coord


def start(entry_point: str, directory: str, options: coord.Options, stack: ExitStack) -> coord.Coordinator:
    """Return a ready coordinator. Its member stores data in `directory`, and listens at `address_in(directory)`."""
    member = {"data_dir": directory, "bind": address_in(directory), "options": options, "registry": None}
    if entry_point == "open":
        here = stack.enter_context(coord.open("a", **member))
    else:
        here = stack.enter_context(coord.Node("a", mode="process" if entry_point == "process" else "thread", **member))
    if entry_point == "connect":
        here = stack.enter_context(coord.connect(address_in(directory), options=options))
    assert here.wait_ready()
    return here


def address_in(directory: str) -> str:
    return f"ipc://{directory}/a"
