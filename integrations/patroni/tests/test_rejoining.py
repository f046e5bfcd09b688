"""A Patroni without a member continues as a client, and starts its member when it can."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from patroni.exceptions import PatroniFatalException

import coord
from patroni_coord import joining, store
from patroni_coord.settings import read
from support.waiting import until


@pytest.fixture
def disks(group, monkeypatch):
    """A dict: the members named in it fail to start, with the given errno."""
    group.settings["mode"] = "thread"
    failing, real_open = {}, coord.open

    def open_member(name, **arguments):
        if number := failing.get(name):
            raise coord.StorageError("the log cannot be continued") from OSError(number, os.strerror(number))
        return real_open(name, **arguments)

    monkeypatch.setattr(coord, "open", open_member)
    monkeypatch.setattr(store, "_REJOIN_EVERY", 0.2)
    return failing


def incarnation(patroni, name):
    return next((each.incarnation for each in patroni.handle.cluster.members() if each.name == name and each.voter), 0)


def test_a_full_disk_makes_a_client_until_there_is_room(group, disks):
    a, b, c = group.bootstrap()
    c.close()
    disks["c"] = errno.EIO
    with pytest.raises(PatroniFatalException, match="cannot be continued"):
        group.member("c")
    disks["c"] = errno.ENOSPC
    c = group.member("c")
    assert c.attempt_to_acquire_leader()

    client = c.handle
    disks.clear()
    until(lambda: c.handle.home == "c")
    assert client.config.get(c.leader_path) == "c", "calls in flight can finish"
    b.close()
    assert c.update_leader(c.get_cluster(), 1) and a.get_cluster().leader.name == "c"


def test_a_full_disk_is_retried_while_the_others_are_not_a_majority(group, disks, monkeypatch, caplog):
    _, b, c = group.bootstrap()
    b.close()
    c.close()
    monkeypatch.setattr(joining, "_FIRST_PROBE", 0.5)
    monkeypatch.setattr(joining, "_LATER_PROBE", 0.5)
    disks["c"] = errno.EDQUOT
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(group.member, "c")
        until(lambda: starting.done() or "Free some space" in caplog.text)
        disks.clear()
        assert starting.result().attempt_to_acquire_leader()


def test_a_member_dismissed_while_it_runs_rejoins_even_if_the_first_attempt_fails(group, disks, monkeypatch):
    a, _, c = group.bootstrap()
    until(lambda: incarnation(a, "c"))
    before, rejoin = incarnation(a, "c"), joining.rejoin

    was_running = []

    def fail_once(settings):
        was_running.append(dismissed._caller.loop.running)
        monkeypatch.setattr(joining, "rejoin", rejoin)
        rejoin(settings).stop()
        raise coord.Unavailable("the member was added, but did not answer in time")

    monkeypatch.setattr(joining, "rejoin", fail_once)
    c.set_retry_timeout(0)
    dismissed = c.handle
    a.handle.cluster.remove("c", timeout=60)
    until(lambda: c.handle is not dismissed and joining.runs_member(c.handle))
    until(lambda: incarnation(a, "c") not in (0, before))
    assert was_running == [False], "the old handle could restart its member in the new directory"

    def watch_wakes_patroni():
        c.event.clear()
        return a.set_config_value("{}") and c.event.wait(1)

    until(watch_wakes_patroni)


def test_a_dismissed_member_that_is_the_only_seed_keeps_its_data(monkeypatch, group, tmp_path):
    """With an empty directory it would bootstrap a second group, now or at its next start."""
    (mark := tmp_path / "a" / "patroni-group").parent.mkdir()
    mark.write_text("id")
    own = {"bind": group.seeds[0], "data_dir": str(mark.parent), "mode": "thread"}
    monkeypatch.setattr(joining, "_probe", lambda *_: SimpleNamespace(members=[], cluster_id="id"))
    with pytest.raises(coord.ConfigurationError, match=r"Add other members to coord\.seeds"):
        joining.rejoin(read({"name": "a", "seeds": group.seeds[:1], **own})).stop()
    assert mark.exists()


def test_a_rejoining_member_never_bootstraps_a_group(monkeypatch, group, tmp_path):
    own = {"bind": group.seeds[0], "data_dir": str(tmp_path / "a"), "mode": "thread"}
    monkeypatch.setattr(joining, "_probe", lambda *_: None)
    monkeypatch.setattr(joining, "_ATTEMPT", 6)  # a bootstrap takes 3 s
    with pytest.raises(coord.Unavailable):
        joining.rejoin(read({"name": "a", "seeds": group.seeds[:1], **own})).stop()
