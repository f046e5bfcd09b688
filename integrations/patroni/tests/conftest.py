"""Real groups on loopback, opened through Patroni's own loader."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from patroni.dcs import get_dcs

from patroni_coord import joining
from support.ports import free_port


class Group:
    """Three Patronis, a, b and c, without PostgreSQL."""

    def __init__(self, directory, **settings):
        self.directory, self.settings, self.opened = directory, settings, []
        self.addresses = {name: f"127.0.0.1:{free_port()}" for name in ("a", "b", "c", "d", "spare")}
        self.seeds = [self.addresses[name] for name in "abc"]

    def bootstrap(self, names="abc"):
        with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor() as pool:
            patch.setattr(joining, "_FIRST_PROBE", 0.1)  # the group does not exist yet, so this always times out
            return list(pool.map(self.member, names))

    def member(self, name, place=None):
        own = {"bind": self.addresses[place or name], "data_dir": str(self.directory / (place or name))}
        return self.client(name, section={**own, **self.settings})

    def client(self, name, section=(), **more):
        config = {"name": name, "scope": "orders", "ttl": 600, "retry_timeout": 60, **more}
        store = get_dcs({**config, "coord": {"seeds": self.seeds, **dict(section)}})
        self.opened.append(store)
        return store

    def close(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda store: store.close(), reversed(self.opened)))


@pytest.fixture(scope="session", autouse=True)
def frequent_checks():
    """Run the steward more often, because many tests wait for it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("patroni_coord.store._CHECK_EVERY", 0.5)
        yield


@pytest.fixture(scope="module")
def mode():
    """The members' mode. Some modules override it with "thread", which starts much faster than the default."""
    return "process"


@pytest.fixture
def group(tmp_path, mode):
    made = Group(tmp_path, mode=mode)
    yield made
    made.close()


@pytest.fixture(scope="module")
def running(tmp_path_factory, mode):
    made = Group(tmp_path_factory.mktemp("group"), mode=mode)
    made.bootstrap()
    yield made
    made.close()
