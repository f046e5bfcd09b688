"""Scenarios with a member that was wiped, belongs to another group, or runs twice."""

import shutil

import pytest

import coord
from real.campaigns.faults.harness import QUICK, FaultMember, Harness, refused_start
from real.campaigns.faults.scenarios import scenario

#: Several election timeouts of QUICK.
ALONE_SECONDS = 1.5


def _never_votes(harness: Harness, unknown_peer: str) -> None:
    """The unknown peer and one real member are not a majority: writes resume only when a second real member is back."""
    first, second = list(harness.others(unknown_peer))
    harness.kill(second)
    harness.hold_alone(first, ALONE_SECONDS)
    harness.until(
        lambda: harness[first].call("status")["role"] != "leader", f"{first}, alone with {unknown_peer}, steps down"
    )
    harness.again(second)
    harness.progress(first + second)


@scenario("data directory of one member wiped: refused, never votes")
def wiped(harness: Harness) -> None:
    name = harness.others(harness.leads())[0]
    with harness.fault():
        harness.kill(name)
        shutil.rmtree(harness[name].data_dir)
        harness.out.add(name)
        harness[name].start()
        harness.until(lambda: harness[name].call("measurements")["refusal"], f"{name} learns that it is refused")
        _never_votes(harness, name)
        with pytest.raises(coord.IdentityError, match="refused by its group"):
            harness[name].call("put", key="k/wiped", value="by the wiped one", timeout=1.0)
        assert not harness[name].call("status")["applied_index"], (
            f"{name} applied entries although it had lost its data"
        )


@scenario("data directories of all but one wiped: nothing is written, nothing is lost")
def mostly_wiped(harness: Harness) -> None:
    left = harness.leads()
    others = harness.others(left)
    with harness.fault():
        harness.kill(*harness.names)
        kept = {name: harness.directory / f"kept-{name}" for name in others}
        for name, place in kept.items():
            shutil.move(harness[name].data_dir, place)
        harness.start(*harness.names)
        harness[left].call("begin_clients", **harness.clients)
        harness.hold_alone(left, 3.0)
        # Restore the original directories.
        harness.kill(*others)
        for name, place in kept.items():
            shutil.rmtree(harness[name].data_dir)
            shutil.move(place, harness[name].data_dir)
    harness.again(*others)


@scenario("a member of another group, on this one's directory and on its own")
def wrong_group(harness: Harness) -> None:
    name = harness.others(harness.leads())[0]
    member = harness[name]
    with harness.fault():
        harness.kill(name)
        member.settings["group"] = "another"
        why = refused_start(member, coord.IdentityError)
        assert "belongs to group 'faults', not 'another'" in why, why
        own = member.settings["data_dir"]
        member.settings["data_dir"] = str(harness.directory / "another")
        harness.out.add(name)
        member.start()
        _never_votes(harness, name)
        status = member.call("status")
        assert not status["leader"] and (not status["applied_index"]), f"{name} took part: {status}"
        dropped = harness[harness.others(name)[0]].call("measurements")["dropped"]
        assert dropped["cluster"] > 0, f"frames of another group were not counted: {dropped}"
        member.kill()
        member.settings.update(group="faults", data_dir=own)
    harness.again(name)


@scenario("two processes on one data directory", options=QUICK)
def two_on_one(harness: Harness) -> None:
    name = harness.leads()
    second = FaultMember(name, harness.network, harness.directory, QUICK)
    second.starts = 100
    second.settings["bind"] = "tcp://127.0.0.1:0"
    with harness.fault():
        why = refused_start(second, coord.IdentityError)
        assert "in use by another process" in why and str(harness[name].pid) in why, why
        harness.progress(harness.names)
