"""Checks the validation of register messages, their wire and disk formats, and permissions on register names."""

from contextlib import suppress

import msgpack

from coord._consensus.paxos import messages
from coord._consensus.paxos.operations import COLLECT, GET, INCREMENT, LIST, SET
from coord._consensus.security.permissions import parse_permissions
from pure.golden.text_form import agrees, from_text, to_text
from pure.machine.applying import spoiled
from simulated.paxos.harness import Cluster
from simulated.paxos.schedules import Worker
from support.storage_builders import PATH, fresh_storage


def scenario(deliver):
    """Run a scenario that sends a message of every kind."""
    cluster = Cluster("abc", "f", member=Worker)
    cluster.deliver = lambda frame: deliver(cluster, frame)
    cluster.towards("ab")
    cluster.towards("abc")
    cluster.announce_roster("abf")
    for call in (
        ("a", SET, 1),
        ("f", INCREMENT, None, 1),
        ("b", GET),
        ("b", LIST, None, 0),
        ("a", SET),
        ("a", COLLECT),
    ):
        cluster.call(*call)
        cluster.run()
    cluster.members["a"].paxos.commits.begin("t", {1: b"", 2: b"", 3: b""}, 1.0, bool, bool)
    cluster.call("a", SET, 2)
    cluster.run()
    return cluster


def test_no_corrupt_message_field_crashes_a_member():
    first = {}

    def record(cluster, frame):
        first.update({kind: first.get(kind, frame) for kind in frame.kinds})
        Cluster.deliver(cluster, frame)

    scenario(record)
    assert first.keys() == messages._SHAPES.keys()
    for target in first.values():
        for body in map(msgpack.packb, spoiled(messages.unpack(target.body))):

            def swap(cluster, frame, target=target, body=body):
                member = cluster.members[frame.target]
                with suppress(ValueError):
                    member.paxos.receive((frame.source, 1), body if frame == target else frame.body)
                member.flush()

            try:
                messages.decode(body)
            except ValueError:
                continue
            scenario(swap)


def test_messages_and_files_match_the_golden_files(rewrite):
    frames = []
    member = scenario(lambda cluster, frame: (frames.append(frame.body), Cluster.deliver(cluster, frame))).members["b"]
    agrees("paxos_v2.txt", "".join(f"{body.hex()}\n" for body in dict.fromkeys(frames)), rewrite)
    disk, storage = fresh_storage(2000)
    for number, rows in enumerate(member.disk, 1):
        storage.write_acceptor(number, rows)
    storage.sync()
    storage.save_acceptor(len(member.disk), member.paxos.cut())
    for golden, name in (("acceptor_v1.txt", "acceptor"), ("segment_v2.txt", f"wal-{2:016x}")):
        assert from_text(agrees(golden, to_text(name, disk.read(f"{PATH}/{name}", 0, 2000)), rewrite))


def test_permissions_apply_to_the_register_name():
    permissions = parse_permissions(["read=seen/", "write=own/"])
    calls = [(kind, key) for key in ("rown/1", "dseen/1", "r") for kind in (GET, LIST, SET, INCREMENT)]
    allowed = [call for call in calls if not permissions.denies_query("register", (1, *call, b"", 0))]
    assert allowed == calls[:6]
