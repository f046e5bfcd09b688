"""Failover in a group of three: when the leader is killed, the other two members continue without losing data.

This process is member `a`. Members `b` and `c` run in separate processes, as they would on other machines. Member `a`
votes but has a low leadership priority, so that killing the leader does not end the example.

The example shows `coord.Node`, which makes each process a member, and deletes its group at the end. A real member needs
a permanent data directory. Most applications should use `coord.from_env` instead, as `workers.py` does.
"""

import subprocess
import sys
import tempfile

import coord

NAMES = ("a", "b", "c")


def member(name: str, directory: str) -> coord.Node:
    """Create the node for one member. Only `name` differs between the processes."""
    return coord.Node(
        name,
        bind=f"ipc://{directory}/{name}.sock",
        peers={peer: f"ipc://{directory}/{peer}.sock" for peer in NAMES},
        data_dir=f"{directory}/{name}",
        group="example",
        options=coord.Options(priority=-1 if name == "a" else 0),
    )


def serve(name: str, directory: str) -> None:
    """Run member `b` or `c` until the parent closes this process's stdin or exits."""
    with member(name, directory):
        sys.stdin.read()


def main(directory: str) -> None:
    # Each child detects the parent's exit when its stdin pipe closes.
    others = {
        name: subprocess.Popen([sys.executable, __file__, name, directory], stdin=subprocess.PIPE) for name in NAMES[1:]
    }
    try:
        with member("a", directory) as node:
            node.config.put("greeting", "hello", timeout=60)  # waits until the other members have started
            leader = node.cluster.leader()
            assert leader is not None
            print(f"{leader} leads; a wrote through it, at revision {node.config.revision}")

            others[leader].kill()
            print(f"{leader} is killed")
            revision = node.config.put("greeting", "still here")
            print(f"{node.cluster.leader()} leads; a wrote revision {revision}, with two of three members")

            # A linearizable read checks with a majority, so it sees every write that completed before it.
            print("greeting is", repr(node.config.get("greeting", linearizable=True)))
            for row in node.cluster.members():
                print(f"  {row.name} at {row.address.rpartition('/')[2]}")
    finally:
        for process in others.values():
            process.communicate(timeout=60)


if __name__ == "__main__":
    if len(sys.argv) == 3:
        serve(sys.argv[1], sys.argv[2])
    else:
        with tempfile.TemporaryDirectory(prefix="coord-") as directory:
            main(directory)
