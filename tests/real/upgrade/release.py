"""Builds a hypothetical next release: a copy of the current one with the next protocol version and a new command.

The command, `put_reversed`, represents any feature that a later version may add. It also shows the steps for adding a
command; see CONTRIBUTING.md.
"""

import shutil
from pathlib import Path

import coord
from coord._consensus.wire.version import NEWEST

NEXT = NEWEST + 1
#: An operation number that the current release does not use.
OPERATION = 47

_COMMAND = f'''
PUT_REVERSED = {OPERATION}


def put_reversed(session: int, sequence: int, low_water: int, key: str, value: bytes) -> bytes:
    """Set `key` to the bytes of `value` in reverse."""
    return pack((PUT_REVERSED, session, sequence, low_water, key, value))


SINCE[PUT_REVERSED] = {NEXT}
'''
_CHECK = f"""
def _check_put_reversed(command: Command) -> None:
    _check_sender(command, 6)
    _check_put_fields(command[4], command[5], False, 0)


_CHECKS[{OPERATION}] = _check_put_reversed
"""
_APPLY_BEFORE = """        elif operation == commands.PUT:
            reply = key_commands.put(self, session, index, command)
"""
_APPLY = """        elif operation == commands.PUT_REVERSED:
            reply = key_commands.put(self, session, index, (*command[:5], command[5][::-1], False, 0, commands.ANY))
        elif operation == commands.PUT:
            reply = key_commands.put(self, session, index, command)
"""


def make_next(directory: Path) -> Path:
    """Write the next release to `directory`, and return the entry for `PYTHONPATH`."""
    shutil.copytree(Path(coord.__file__).parent, directory / "coord")
    _edit(directory / "coord/_consensus/wire/version.py", f"\nNEWEST = {NEWEST}\n", f"\nNEWEST = {NEXT}\n")
    _edit(
        directory / "coord/_consensus/wire/version.py",
        "dict[str, int] = {",
        f'dict[str, int] = {{"put_reversed": {NEXT}, ',
    )
    _edit(directory / "coord/_consensus/machine/state_machine.py", _APPLY_BEFORE, _APPLY)
    with (directory / "coord/_consensus/machine/commands.py").open("a", encoding="utf-8") as file:
        file.write(_COMMAND)
    with (directory / "coord/_consensus/machine/command_checks.py").open("a", encoding="utf-8") as file:
        file.write(_CHECK)
    return directory


def _edit(path: Path, before: str, after: str) -> None:
    text = path.read_text(encoding="utf-8")
    assert text.count(before) == 1, f"{path.name} has changed: {before!r} is there {text.count(before)} times"
    path.write_text(text.replace(before, after), encoding="utf-8")
