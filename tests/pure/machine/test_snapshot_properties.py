"""For any history, a snapshot and restore at any point changes no hash, reply, change or snapshot byte.

`tests/pure/machine/test_reference` compares fixed histories with a reference. Here they are generated, and include
corrupt commands. `tests/real/machine/test_determinism` repeats them in other processes.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from coord._consensus.machine import command_checks, commands
from pure.machine.histories import newest_machine
from pure.machine.history_strategies import histories, shaped
from pure.machine.replay import Entries, account


@settings.get_profile("properties")
@given(entries=histories(), data=st.data())
def test_a_snapshot_anywhere_in_any_history_changes_nothing(entries: Entries, data: st.DataObject) -> None:
    cut_after = data.draw(st.integers(0, len(entries) - 1), label="snapshot after")
    found = account(entries, cut_after)
    assert found["state hash after a snapshot"] == found["state hash"], "the states differ"
    assert found["snapshot after a snapshot"] == found["snapshot"], "the snapshots differ"


@settings.get_profile("properties")
@given(before=histories(), hostile=shaped | st.binary(max_size=60))
def test_an_invalid_command_changes_only_the_index(before: Entries, hostile: bytes) -> None:
    machine, twin = newest_machine(), newest_machine()
    for entry in before:
        machine.apply(*entry)
        twin.apply(*entry)
    index, term, time = machine.applied_index + 1, before[-1][1], machine.time
    try:
        command_checks.decode(hostile, machine.protocol)
    except commands.BadCommand:
        machine.apply(index, term, time, hostile)
        twin.skip(index, time)
        assert machine.state_hash == twin.state_hash, "a refused command left something behind"
        assert machine.take_changes() == twin.take_changes(), "a refused command produced a watch event"
    else:
        # The bytes happen to be a valid command, so check that it is deterministic.
        outcomes = [one.apply(index, term, time, hostile) for one in (machine, twin)]
        assert outcomes[0] == outcomes[1], "the same command, two replies"
        assert machine.state_hash == twin.state_hash, "the same command, two states"
