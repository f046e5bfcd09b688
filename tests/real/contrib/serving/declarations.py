"""Declares background work, in this process or in a script."""

from support.server import run


def declare(here):
    """Declare one piece of each kind of work, and return the set of those that have run."""
    ran = set()
    here.schedule("job", 1)(lambda: ran.add("job"))
    here.on_leader(lambda leadership: (yield ran.add("leader")))
    here.shards("items", count=1).on_assigned(lambda shard: ran.add("shard") or shard.stopping.wait())
    return ran


def script(directory, source, *arguments, forked=True):
    (directory / "script.py").write_text(source)
    return run("script.py", *arguments, directory=directory, forked=forked)
