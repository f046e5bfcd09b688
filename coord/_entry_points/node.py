"""`coord.Node`: a group member embedded in this process."""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

from coord._backends.member import MemberBackend
from coord._backends.member_config import ALONE, MemberConfig
from coord._backends.second_group import guard_start
from coord._backends.shared import SharedBackend
from coord._consensus.security.keys import Keys
from coord._coordinator.coordinator import Coordinator
from coord._features.calls.caller import Caller
from coord._features.stopping import exits
from coord._features.usage.callbacks import check_sync
from coord._platform.green_threads import is_gevent_patched
from coord._text.strings import plain
from coord.errors import ConfigurationError
from coord.metrics.default_registry import GLOBAL_REGISTRY, Registry, Unset
from coord.options import Options, options_or_default
from coord.peer_list import DnsName


class Omitted:
    """The default of `data_dir`, which differs from an explicit None."""

    def __repr__(self) -> str:
        return "omitted"


OMITTED = Omitted()


class Node(Coordinator):
    """A member of a group. It votes, stores a replica of the data, and provides the full coordinator API.

    The constructor does not start the member. Call `start`, or use a `with` statement. `coord.Node()` without arguments
    is a single-member, in-memory group that loses its data when it stops.

    Reads are current in every mode, so they need a quorum. Pass `max_age` to read the member's own copy instead, even
    in an outage. With `voters`, a spare has no copy, and reads that of another member. See `ConfigMap.get`.

    The start of a single member with a `data_dir` raises ConfigurationError if it could form a second group by
    accident. See "Checks at the start" in docs/reference/settings.md.

    Member names above 63 characters can limit a group to 11 members. With `mode="process"`, a holder's name is
    truncated to 238 characters.
    """

    def __init__(
        self,
        name: str | None = None,
        *,
        bind: str | None = None,
        advertise: str | None = None,
        peers: Mapping[str, str] | DnsName | str | None = None,
        data_dir: str | os.PathLike[str] | Omitted | None = OMITTED,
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
        serve: bool | None = None,
    ) -> None:
        """Validate the settings. Raises ConfigurationError, which names the invalid setting and suggests a value.

        `coord.from_env` describes the arguments that are not listed here. This constructor does not take them from
        the environment.

        data_dir: with None, the data is kept in memory and is lost when the member stops. The argument is required
            with `peers` or `seeds`. Without them, it defaults to None.
        metrics: if the port is in use, the start fails with ConfigurationError.
        join: never bootstrap a group. Wait to be added with `cluster.add` or `cluster.replace`.
        leave_on_stop: make `stop` demote this member to a learner, provided that three voters remain. The member
            becomes a voter again when it has restarted and caught up. Without this option, a stopped voter still counts
            towards the size of the group, so a group of five that is scaled down to two has no quorum. After all
            members have stopped, the group needs two of its three remaining voters to resume. The member remains a
            voter if it is killed, or if the demotion fails or takes more than 60% of the timeout of `stop`. It also
            gives up its vote briefly whenever it moves to another process.
        mode: "process" requires `data_dir`.
        serve: as for `coord.open`.
        """
        if healthcheck is not None:
            check_sync(healthcheck, "healthcheck")
        name, group = plain(name), plain(group)
        exits.exit_on_sigterm(stop_on_sigterm)
        config = MemberConfig(
            name=name,
            bind=bind,
            advertise=advertise,
            peers=peers,
            data_dir=None if isinstance(data_dir, Omitted) else data_dir,
            group=group,
            options=options_or_default(options),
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
        self._caller.serving.set_argument(serve)
        if mode == "thread" and voters is None and (config.data_dir is None or not is_gevent_patched()):
            self._backend = MemberBackend(self, config, healthcheck)
            guard_start(self, config)
        else:
            self._backend = shared = SharedBackend(self, config, mode=mode, healthcheck=healthcheck)
            shared.take_name_of_member()
            guard_start(self, config, str(shared.config.data_dir))
        if isinstance(data_dir, Omitted) and (peers or seeds):
            raise ConfigurationError(
                f"data_dir is missing. A member with {'peers' if peers else 'seeds'}= needs a directory, or a restart "
                "loses acknowledged writes. Pass data_dir=PATH, or data_dir=None to keep the data only in memory, as "
                "in a test."
            )

    def __repr__(self) -> str:
        return f"coord.Node({self.name!r}, group={self.group!r})"
