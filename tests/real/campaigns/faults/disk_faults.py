"""Scenarios with full, failing, slow and hanging disks, and with corrupt files."""

import shutil
from typing import Any

import coord
from real.campaigns.faults.disk import SmallDisk, flip_byte, why_no_small_disk, written_bytes
from real.campaigns.faults.harness import QUICK, SMALL, Harness, refused_start
from real.campaigns.faults.scenarios import scenario
from support.namespaces import why_not_installed

#: Small log segments, which a separate thread syncs.
THREAD: dict[str, Any] = {**SMALL, "fsync": "thread"}
#: Like THREAD, but with a log so long that a lagging member needs no snapshot.
UNCUT: dict[str, Any] = {**THREAD, "snapshot_entries": 10_000}
INLINE: dict[str, Any] = {**SMALL, "fsync": "inline"}


def _role(harness: Harness, which: str) -> str:
    leader = harness.leads()
    return leader if which == "leader" else harness.others(leader)[0]


def _failed(harness: Harness, name: str) -> None:
    """Wait until a disk error has stopped the member, and check that its process then rejects writes."""
    harness.out.add(name)
    harness.until(lambda: harness[name].call("measurements")["failure"] == "StorageError", f"{name} stops itself")
    try:
        harness[name].call("put", key="k/refused", value=f"refused by {name}", timeout=1.0)
    except coord.StorageError:
        return
    raise AssertionError(f"{name} accepted a write after a disk error stopped it")


def _fail(harness: Harness, name: str, mode: str) -> None:
    """Make a member's disk fail, check that the others continue, and restart the member on a healthy disk."""
    with harness.fault():
        harness[name].call("disk", mode=mode)
        _failed(harness, name)
        harness.progress(harness.others(name))
        harness.check_syncs(name)
        harness[name].kill()
    harness.again(name)


@scenario("fsync of the leader fails: EIO", options=THREAD)
def leader_eio(harness: Harness) -> None:
    _fail(harness, _role(harness, "leader"), "rotten")


@scenario("fsync of the leader fails inline: EIO", options=INLINE)
def leader_eio_inline(harness: Harness) -> None:
    _fail(harness, _role(harness, "leader"), "rotten")


@scenario("fsync of a follower fails: EIO", options=THREAD)
def follower_eio(harness: Harness) -> None:
    _fail(harness, _role(harness, "follower"), "rotten")


@scenario("write of the leader fails: ENOSPC", options=THREAD)
def leader_enospc(harness: Harness) -> None:
    _fail(harness, _role(harness, "leader"), "full")


@scenario("write of a follower fails half way: EIO", options=INLINE)
def follower_torn(harness: Harness) -> None:
    _fail(harness, _role(harness, "follower"), "torn")


@scenario("fsync of all fails: EIO", options=THREAD)
def all_eio(harness: Harness) -> None:
    with harness.fault():
        for name in harness.names:
            harness[name].call("disk", mode="rotten")
        for name in harness.names:
            _failed(harness, name)
        harness.kill(*harness.names)
    harness.again(*harness.names)


@scenario(
    "fsync of the leader by the system fails: EIO, by strace",
    options=UNCUT,
    skip_if=lambda: why_not_installed("strace"),
)
def leader_strace(harness: Harness) -> None:
    """Inject EIO into the real system call, instead of using `FaultyDisk`."""
    leader = harness.leads()
    inject = "inject=fdatasync:error=EIO:when=60+"
    plain = harness[leader].prefix
    harness.kill(leader)
    # With -D the tracer runs as a child, so the process that we start is the member itself.
    harness[leader].prefix = [*plain, "strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", inject]
    with harness.fault():
        harness.again(leader)
        _failed(harness, leader)
        harness.progress(harness.others(leader))
        harness[leader].kill()
    harness[leader].prefix = plain
    harness.again(leader)


def _slow(harness: Harness, names: str, seconds: float, hold: float, go_on: str) -> None:
    with harness.fault():
        for name in names:
            harness[name].call("disk", mode="slow", seconds=seconds)
        harness.progress(go_on)
        harness.hold(hold)
        for name in names:
            harness[name].call("disk", mode="well")


@scenario("fsync of the leader takes 1 s", options=UNCUT)
def slow_leader(harness: Harness) -> None:
    leader = harness.leads()
    _slow(harness, leader, 1.0, 2.0, harness.others(leader))


@scenario("fsync of the leader takes 1 s, inline", options=INLINE)
def slow_leader_inline(harness: Harness) -> None:
    leader = harness.leads()
    _slow(harness, leader, 1.0, 3.0, harness.others(leader))


@scenario("fsync of a follower takes 1 s", options=THREAD)
def slow_follower(harness: Harness) -> None:
    follower = _role(harness, "follower")
    _slow(harness, follower, 1.0, 3.0, harness.others(follower))


@scenario("fsync of all takes 1 s", options=THREAD)
def all_slow(harness: Harness) -> None:
    _slow(harness, harness.names, 1.0, 5.0, "")


@scenario("fsync of the leader hangs for 5 s", options=THREAD)
def hanging_leader(harness: Harness) -> None:
    _hang(harness, _role(harness, "leader"))


@scenario("fsync of the leader hangs for 5 s, inline", options=INLINE)
def hanging_leader_inline(harness: Harness) -> None:
    _hang(harness, _role(harness, "leader"))


@scenario("fsync of a follower hangs for 5 s", options=THREAD)
def hanging_follower(harness: Harness) -> None:
    _hang(harness, _role(harness, "follower"))


def _hang(harness: Harness, name: str) -> None:
    with harness.fault():
        # The member's background thread may hang too, in which case the member answers no calls.
        harness.out.add(name)
        harness[name].call("disk", mode="hanging")
        harness.progress(harness.others(name))
        harness.hold(5.0)
        harness[name].call("disk", mode="well")
        harness.out.discard(name)


@scenario("fsync of the leader hangs for ever, and the process is killed", options=THREAD)
def hanging_and_killed(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.out.add(leader)
        harness[leader].call("disk", mode="hanging")
        harness.progress(harness.others(leader))
        harness[leader].kill()
    harness.again(leader)


@scenario("where the leader's log messages go is blocked for 8 s", options=QUICK)
def blocked_log(harness: Harness) -> None:
    """A member keeps working while its log handler is blocked."""
    leader = harness.leads()
    others = harness.others(leader)
    with harness.fault():
        harness[leader].call("block_logs", seconds=8.0)
        # A leader change makes the member log a message.
        harness[leader].ask("transfer", to=others[0], timeout=10.0)
        harness.leader_among(others)
        harness.progress(others)
        try:
            harness[leader].ask("entry", key="k/0/0", linearizable=True, timeout=20.0).result(3.0)
        except TimeoutError as error:
            raise AssertionError(f"{leader} hangs while its log handler is blocked") from error


@scenario("data directory of a stopped member put back from an older copy", options=QUICK)
def old_copy(harness: Harness) -> None:
    """The member has lost entries that it acknowledged. It must be distrusted or catch up, and no write may be lost."""
    follower = _role(harness, "follower")
    member, copy = harness[follower], harness.directory / "copy"
    harness.kill(follower)
    member.copy_data(copy)
    harness.again(follower)
    harness.progress(harness.names)
    with harness.fault():
        harness.kill(follower)
        shutil.rmtree(member.data_dir)
        shutil.copytree(copy, member.data_dir)
        harness.progress(harness.others(follower))
    harness.again(follower)


def _move_to_small_disk(harness: Harness, name: str) -> SmallDisk:
    """Restart the member from a copy of its files, on a small disk of its own."""
    member = harness[name]
    disk = SmallDisk(harness.directory / f"disk-{name}", "4m")
    harness.cleanup.callback(disk.close)
    member.kill()
    member.copy_data(disk.path / "data")
    member.data_dir = disk.path / "data"
    member.settings["data_dir"] = str(harness.directory / f"disk-{name}" / "data")
    member.prefix = [*disk.prefix, *member.prefix]
    harness.again(name)
    harness.progress(name)
    return disk


def _fill(harness: Harness, which: str) -> None:
    # Only a follower can move to the small disk. Leadership is transferred to it afterwards if needed.
    name = _role(harness, "follower")
    disk = _move_to_small_disk(harness, name)
    if which == "leader":
        harness[harness.leads()].call("transfer", to=name, timeout=10.0)
        assert harness.leads() == name, "the leadership transfer failed"
    with harness.fault():
        disk.fill()
        log = harness[name].log
        harness.until(
            lambda: "no room for the log" in log.read_text(errors="replace"), f"{name} logs that its disk is full"
        )
        if which == "leader":
            harness.until(lambda: harness.leads() != name, f"{name}, whose disk is full, is no longer the leader")
        harness.progress(harness.others(name))
        disk.empty()
    # The member resumes without a restart.
    harness.until(
        lambda: "the log is writable again" in log.read_text(errors="replace"),
        f"{name} logs that it can write again",
    )
    harness.progress(name)


@scenario(
    "disk of the leader is full, then has room again", options=THREAD, skip_if=why_no_small_disk, value_bytes=2000
)
def leader_full(harness: Harness) -> None:
    _fill(harness, "leader")


@scenario(
    "disk of a follower is full, then has room again", options=THREAD, skip_if=why_no_small_disk, value_bytes=2000
)
def follower_full(harness: Harness) -> None:
    _fill(harness, "follower")


@scenario("one byte of a stopped member's log is not what it was", options=QUICK)
def rot(harness: Harness) -> None:
    follower = _role(harness, "follower")
    with harness.fault():
        harness.kill(follower)
        # Use the fullest segment. The next one is only preallocated. In a nearly empty one, the flip might hit the last
        # record, which recovery would treat as a torn write.
        log = max(harness[follower].data_dir.glob("wal-*[0-9]"), key=written_bytes)
        place = written_bytes(log) // 3
        flip_byte(log, place)
        before = log.read_bytes()
        # `start` itself must raise, as it does for a single member.
        why = refused_start(harness[follower], coord.StorageError)
        assert "damaged" in why, why
        assert log.read_bytes() == before, "a damaged log was changed"
        harness.progress(harness.others(follower))
        flip_byte(log, place)
    # With the byte restored, the member starts normally.
    harness.again(follower)


def _refused_sooner_or_later(harness: Harness, name: str) -> str:
    """Start a member that must fail at start-up or at its first write, and return the error message."""
    member = harness[name]
    try:
        member.start()
        member.call("put", key="k/refused", value=f"refused by {name}", timeout=1.0)
    except coord.StorageError as error:
        return str(error)
    finally:
        member.close()
    raise AssertionError(f"{name} accepted a write although its log is damaged")


@scenario("the log of a stopped member is gone")
def lost_log(harness: Harness) -> None:
    follower = _role(harness, "follower")
    with harness.fault():
        harness.kill(follower)
        for log in harness[follower].data_dir.glob("wal-*"):
            log.unlink()
        why = _refused_sooner_or_later(harness, follower)
        assert "the log is gone" in why, why
        harness.progress(harness.others(follower))
