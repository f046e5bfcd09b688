"""`coord.Node`: a member of a group, in this process."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

from coord.api.caller import Caller
from coord.api.coordinator import Coordinator
from coord.metrics.default_registry import GLOBAL_REGISTRY, Registry, Unset
from coord.options import Options
from coord.peer_list import DnsName
from coord.runtime.member import MemberBackend
from coord.runtime.member_config import ALONE, MemberConfig
from coord.runtime.shared import SharedBackend
from coord.security.keys import Keys
from coord.system import shutdown
from coord.system.callbacks import check_sync
from coord.system.green_threads import instead_of_threads
from coord.system.texts import plain


class Node(Coordinator):
    """A member of a group: it votes, keeps the data, and offers `config` and `cluster`.

    Making a node starts nothing; `start`, or a `with` statement, does. `coord.Node()` is a group of one that forgets
    everything when it stops.
    """

    def __init__(
        self,
        name: str | None = None,
        *,
        bind: str | None = None,
        advertise: str | None = None,
        peers: Mapping[str, str] | DnsName | str | None = None,
        data_dir: str | os.PathLike[str] | None = None,
        group: str = "coord",
        options: Options | None = None,
        keys: Keys | None = None,
        registry: Registry | Unset | None = GLOBAL_REGISTRY,
        metrics: int | str | None = None,
        insecure: bool = False,
        healthcheck: Callable[[], object] | None = None,
        expect: int | None = None,
        join: bool = False,
        seeds: Sequence[str] | str | None = None,
        leave_on_stop: bool = False,
        voters: int | None = None,
        on_majority_lost: Literal["wait", "recover"] = "wait",
        mode: Literal["thread", "process"] = "thread",
        stop_on_sigterm: bool = False,
    ) -> None:
        """Check all settings; ConfigurationError names the wrong one, and a value that works.

        name: stable name of this member; None: a group of one, volatile unless `data_dir` is given, with no port.
        bind: the address to listen on, `tcp://address:port` or `ipc://path`; needed if there are other members.
        advertise: the address that the other members dial, if it differs from `bind`.
        peers: names and addresses of all members, this one included, or a text for `coord.peer_list.read`. The founders
            of a group all give the same names. Later, `peers` only says where members may be found.
        data_dir: directory for this member's log and snapshots alone. None: volatile, nothing is kept after the stop.
        group: name of the group; members of different groups never mix.
        options: see `coord.Options`.
        keys: see `coord.Keys`; they encrypt all connections, and keep strangers out. None: listen on this machine only.
        registry: a prometheus_client registry; None: no metrics.
        metrics: port, or "address:port", for metrics, health checks and a status page; see `coord.metrics.http`.
        insecure: listen beyond this machine even without keys; then everybody who can connect can do everything.
        healthcheck: a function that is called regularly, on a thread of its own. This process keeps its session, and
            all locks with it, only as long as the function returns something true in time. See also `session.beat()`.
        expect: how many of `peers` must be up at the very first start, to found the group. If that is all of them, no
            wiped disk can ever lead to a second group. None: all, or after an election timeout a majority. With
            `seeds`: how many of them must answer that they have no data; more than half. None: all.
        join: never found a group: wait until one takes this member in (`cluster.add`, `cluster.replace`).
        seeds: in place of `peers`: addresses of some members, in a list or with commas between. This member joins their
            group, takes its old place in it, or founds it with them. While it hears nobody, it waits. Or
            "dns+tcp://HOST:PORT", with `voters`: all addresses of HOST, as they change. Then `bind` defaults to PORT on
            every interface, `advertise` to the local address that DNS lists, `expect` to `voters`, and `name` to the
            host name plus a random suffix that is stored in `data_dir`.
        leave_on_stop: `stop` makes this member a learner if three voters are left. It votes again when it is back.
        voters: 3, 5 or 7: the group keeps that many voters, and adds, promotes and removes members automatically. Needs
            `seeds` and `data_dir`; the directory is disposable. None: members change only on request.
        on_majority_lost: "wait": a group that has lost a majority of its voters stays unavailable. "recover": with DNS
            seeds, the survivors continue as a new group once DNS no longer lists the others. Acknowledged writes may
            be lost.
        mode: "process": the member has its own process, as always with gevent; for busy hosts. Needs `data_dir`.
        stop_on_sigterm: for scripts: SIGTERM ends them as `sys.exit` does, unless they have a handler of their own.
        """
        if healthcheck is not None:
            check_sync(healthcheck, "healthcheck")
        name, group = plain(name), plain(group)
        shutdown.exit_on_sigterm(stop_on_sigterm)
        config = MemberConfig(
            name=name,
            bind=bind,
            advertise=advertise,
            peers=peers,
            data_dir=data_dir,
            group=group,
            options=options or Options(),
            keys=keys,
            registry=registry,
            metrics=metrics,
            insecure=insecure,
            expect=expect,
            join=join,
            seeds=seeds,
            leave_on_stop=leave_on_stop,
            voters=voters,
            on_majority_lost=on_majority_lost,
        )
        super().__init__(Caller(name or ALONE, group, config.options, self.status))
        if mode == "thread" and voters is None and (data_dir is None or not instead_of_threads()):
            self._backend = MemberBackend(self, config, healthcheck)
        else:
            # The cache of the whole map keeps plain reads local, as they are on a member.
            self._backend = shared = SharedBackend(self, config, mode=mode, healthcheck=healthcheck, cache=[""])
            shared.take_name_of_member()

    def __repr__(self) -> str:
        return f"coord.Node({self.name!r}, group={self.group!r})"
