"""The checks of `coord doctor`. Each check reports what it found, why that matters, and how to fix it.

`coord.cli.diagnostics.measure` takes the measurements, and `coord.cli.diagnostics.doctor` runs the checks and prints
the findings.
"""

import ipaddress
import math
import os
import platform
import re
import shlex
import shutil
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib import metadata
from typing import Any

import msgpack

from coord._backends.control.errors import CommandError
from coord._backends.dns_seeds import DnsSeeds
from coord._backends.member_config import ALONE, TWO_HOSTS_REMEDY, TWO_HOSTS_RISK, generate_name, has_group_data
from coord._consensus.advice import how_to_get_keys, how_to_get_odd_voters
from coord._consensus.machine.quotas import JOB_QUOTA_FACTOR
from coord._consensus.raft.quorum import majority
from coord._consensus.security.keys import Keys, check_keys
from coord._consensus.storage.directory import IDENTITY, LOCK, DamagedIdentity, read_identity
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.holder import holder_advice
from coord._consensus.wire import version
from coord._host.access import service_user
from coord._host.processes import can_inspect_processes
from coord._member.conflict_file import read_conflict
from coord._platform.sockets import bind_exclusively
from coord._platform.users import current_user, other_owner
from coord._settings.option_advice import how_to_raise
from coord._text.remedies import for_os_error, sentences
from coord._version import __version__
from coord.cli.connection.takeover import is_shared
from coord.cli.diagnostics.delay_options import options_for_delay
from coord.cli.diagnostics.measure import (
    ProbeResult,
    arguments_of,
    descriptors_in_use,
    descriptors_of,
    environment_of,
    file_system_of,
    free_inodes,
    has_loaded,
    listens,
    sync_times,
    unusable_files,
    write_obstacle,
)
from coord.errors import ConfigurationError, CoordError
from coord.options import Options
from coord.transports.address import (
    every_interface,
    explain_bind,
    has_same_port_or_path,
    is_ephemeral_port,
    is_local,
    look_up,
    loopback_of,
    parse_bind,
)
from coord.transports.descriptor_limit import descriptor_limit
from coord.transports.ipc import is_listening

PASSED, WARNING, ERROR = "ok", "warning", "wrong"
#: The mark of a check that could not run, for a reason that needs no action. It does not affect the verdict.
SKIPPED = "skipped"
#: Free inodes that a member needs to start, and that leave room for other programs' files.
_INODES_MIN, _INODES_AMPLE = 16, 1000
#: File descriptors needed by the member and the rest of its process, in addition to one per client.
DESCRIPTORS = 100
#: A finding names at most this many files.
_FILES_SHOWN = 5


@dataclass(frozen=True)
class Finding:
    """The result of one check."""

    check: str
    mark: str
    found: str
    why: str
    #: The remedy; empty if no action is needed.
    fix: str = ""


@dataclass(frozen=True)
class MemberSetup:
    """The environment and settings of a member that is running or about to be started."""

    data_dir: str
    options: Options = field(default_factory=Options)
    name: str | None = None
    group: str = "coord"
    bind: str | None = None
    #: Addresses of all members, by name.
    peers: Mapping[str, str] = field(default_factory=dict)
    voters: int = 1
    #: The setting `voters` of an elastic group, whose data directories are disposable; 0 for other groups.
    wanted_voters: int = 0
    keys: Keys | None = None
    #: The error message if the configured keys could not be loaded.
    key_problem: str = ""
    encrypted: bool = False
    insecure: bool = False
    #: With DNS seeds: their name, and how many addresses a bootstrap needs (0 if this member never bootstraps).
    dns: DnsSeeds | None = None
    expect: int = 0
    advertise: str | None = None
    #: PID of the process that runs the member; None if there is no such process or it is not visible.
    pid: int | None = None
    #: The settings that the running member reports; None if no member responds to commands.
    reported: Mapping[str, Any] | None = None
    #: Why the member did not answer although the application is running; None if it answered or is stopped.
    control_error: CommandError | None = None

    @property
    def is_running(self) -> bool:
        return self.reported is not None or self.control_error is not None


def warn_unless(check: str, passed: bool, found: str, why: str, fix: str) -> Finding:
    return Finding(check, PASSED, found, why) if passed else Finding(check, WARNING, found, why, fix)


def ms(seconds: float) -> str:
    return f"{1000 * seconds:.{0 if seconds >= 0.1 else 1 if seconds >= 0.01 else 2}f} ms"


def mib(size: int) -> str:
    return f"{size / (1 << 20):.0f} MiB"


# ---------------------------------------------------------------------------------------------------------------------
# The directory and its disk.


def check_directory(setup: MemberSetup) -> Finding:
    why = "The directory holds the log, votes and snapshots. A member that loses them must be replaced."
    path = setup.data_dir
    try:
        with suppress(FileNotFoundError, NotADirectoryError):
            os.stat(path)
    except OSError as error:
        return _unreadable_directory(path, error)
    if not os.path.isdir(path):
        parent = existing_parent(path)
        if os.path.isdir(parent) and os.access(parent, os.W_OK | os.X_OK):
            return Finding("directory", PASSED, f"{path} will be created when the member first starts", why)
        if os.path.isdir(parent) and (obstacle := write_obstacle(parent)):
            found = f"{path} cannot be created: {obstacle.strerror}"
            return Finding("directory", ERROR, found, why, for_os_error(obstacle))
        return Finding(
            "directory",
            ERROR,
            f"{path} is not a directory and cannot be created",
            why,
            f"Create the directory, owned by user {current_user()}.",
        )
    if obstacle := write_obstacle(path):
        found = f"{path} cannot be written: {obstacle.strerror}"
        return Finding("directory", ERROR, found, why, for_os_error(obstacle))
    owner = os.stat(path).st_uid
    # Under sudo, the owner is the service's user.
    if other_owner(path) is not None and (current_user() != "0" or not os.access(path, os.R_OK | os.W_OK | os.X_OK)):
        return Finding(
            "directory",
            ERROR,
            f"{path} is owned by user {owner}, and this command is running as user {current_user()}",
            "The member needs write access to the directory, and anyone with write access can act as the member.",
            f"Run this command as user {owner}. Change the directory's owner only if the member runs as another user.",
        )
    try:
        unusable = unusable_files(path)
        if any(map(_is_needed_to_start, unusable)):
            return _wrong_permissions(path, unusable, ERROR)
        identity = read_identity(OsFiles(), path)
    except OSError as error:
        return _unreadable_directory(path, error)
    except CoordError as error:
        return Finding("directory", ERROR, str(error), why, "Use the release of coord that wrote this directory.")
    except DamagedIdentity as error:
        return Finding(
            "directory",
            ERROR,
            f"{path}: the identity file is damaged: {error}",
            why,
            "Restore the file if you can. If not, treat this as a lost disk. See docs/operations/recovery.md.",
        )
    if identity is None:
        return Finding("directory", PASSED, f"{path} contains no member data yet", why)
    whose = f"{path} belongs to member {identity.name!r} of group {identity.group!r}"
    if other_owner(path) is not None:
        whose += f", which must run as user {owner}"
    is_mismatched = setup.name not in (None, identity.name) or identity.group != setup.group
    if is_mismatched and check_unknown_group(setup) is None:
        return Finding(
            "directory",
            ERROR,
            f"{whose}, not {setup.name or identity.name!r} of {setup.group!r}",
            "A member refuses to start with another member's data.",
            f"To keep this data, use the name {identity.name!r} and the group {identity.group!r} (--name and --group, "
            "or COORD_NAME and COORD_GROUP). With another directory, the member starts empty.",
        )
    if unusable:  # they may be an operator's files, such as a backup
        return _wrong_permissions(path, unusable, WARNING)
    return Finding("directory", PASSED, whose + (f", run by process {setup.pid}" if setup.pid else ""), why)


def _unreadable_directory(path: str, error: OSError) -> Finding:
    found = f"{path} could not be checked: {error}"
    return Finding("directory", ERROR, found, "The data may be intact.", for_os_error(error))


def _is_needed_to_start(name: str) -> bool:
    return name in (os.curdir, IDENTITY, LOCK) or name.startswith(("wal-", "snapshot-")) or name.endswith(".lock")


def _wrong_permissions(path: str, names: Sequence[str], mark: str) -> Finding:
    user = service_user(path)
    listed = ", ".join(map(repr, names[:_FILES_SHOWN])) + (", ..." if len(names) > _FILES_SHOWN else "")
    quoted = shlex.quote(path)
    return Finding(
        "directory",
        mark,
        f"user {user} lacks permission to use these files in {path}: {listed}",
        "A member cannot start without access to its own files. The data may be intact.",
        f"If the member runs as user {user}, run as root: chown -R {user} {quoted} && chmod -R u+rwX {quoted}",
    )


def check_response(setup: MemberSetup) -> Finding | None:
    """Return a finding if the application is running, but its member did not answer."""
    error = setup.control_error
    if error is None:
        return None
    holder = f"process {setup.pid}" if setup.pid else "a process"
    found = f"{holder} is using {setup.data_dir}, but the member did not answer: {error}"
    why = "The group's health was not checked, and other processes may be unable to use this member."
    # Unlike a worker, `coord node` may have another control address.
    if isinstance(error.__cause__, FileNotFoundError) and not is_shared(setup.data_dir):
        name = setup.name
        with suppress(DamagedIdentity, OSError, CoordError):  # `check_directory` reports it
            if identity := read_identity(OsFiles(), setup.data_dir):
                name = identity.name
        fix = f"Pass the member's --control. To check only the network, pass --name {name or 'NAME'}, --bind, --peers."
        return Finding("health", WARNING, found, why, fix)
    fix = (
        "Check the application's log, and that its process is not overloaded or out of file descriptors. "
        "If the member has another control address, pass --control."
    )
    if advice := holder_advice(setup.data_dir):
        fix = f"{advice[0].upper()}{advice[1:]}. {fix}"
    return Finding("health", ERROR, found, why, fix)


def check_unknown_group(setup: MemberSetup) -> Finding | None:
    """Return a finding if neither the settings nor a running member describe the directory's group."""
    if setup.name is not None or setup.reported is not None or setup.wanted_voters:
        return None
    if setup.control_error is not None:
        return check_response(setup)
    why = "The network and the group were not checked, because no settings were passed."
    try:
        identity = read_identity(OsFiles(), setup.data_dir)
    except NotADirectoryError:
        return None  # `check_directory` reports it
    except DamagedIdentity, OSError, CoordError:
        return Finding(
            "health", WARNING, "the directory's member is unknown", why, "Fix the directory's problem first."
        )
    if identity is None or identity.name == ALONE:
        return None
    return Finding(
        "health",
        ERROR,
        f"member {identity.name!r} is not running",
        why,
        "Start the application, or run this command on another machine. "
        f"To check a stopped member, pass its settings: --name {identity.name}, --bind, --peers ...",
    )


def existing_parent(path: str) -> str:
    """Return `path` if it exists, and otherwise its nearest existing ancestor."""
    path = os.path.abspath(path)
    while not os.path.lexists(path) and path != os.path.dirname(path):  # a drive may be missing
        path = os.path.dirname(path)
    return path


def check_free_space(setup: MemberSetup) -> Finding:
    """Check the free space and inodes. A lack of either causes the same error, ENOSPC."""
    why = "A member with a full disk cannot acknowledge writes or lead until space is freed."
    try:
        free = shutil.disk_usage(existing_parent(setup.data_dir)).free
        inodes = free_inodes(existing_parent(setup.data_dir))
    except OSError as error:
        return Finding("room", ERROR, f"the free space is unknown: {error}", why, for_os_error(error))
    options = setup.options
    # Three log segments: the active one, the preallocated one, and one more while a snapshot is taken. Two snapshots
    # can exist at a time, each as large as the application's quota plus the quota for jobs.
    least = 3 * options.wal_segment_bytes
    most = least + 2 * (1 + JOB_QUOTA_FACTOR) * options.max_state_bytes
    found = f"{mib(free)} free; the log and snapshots take up to {mib(most)}"
    other_fix = ", or lower max_state_bytes" if free >= least else ""
    fix = "" if free >= most else f"Free up space outside the data directory{other_fix}."
    is_full = free < least
    if inodes is not None:
        found += f"; {inodes} inodes free"
        is_full |= inodes < _INODES_MIN
        if inodes < _INODES_AMPLE:
            fix = sentences(fix, "Free up inodes, by deleting unneeded files outside the data directory (see df -i).")
    return Finding("room", ERROR if is_full else WARNING if fix else PASSED, found, why, fix)


_VOLATILE = ("tmpfs", "ramfs", "rootfs")
_LAYERS = ("overlay", "aufs")
_REMOTE = re.compile(r"nfs|cifs|smb|9p$|ceph|gluster|lustre|fuse\.(sshfs|s3fs|gcsfuse|rclone)")
_TAKE_DATA = "Copy any data there while the member is stopped, or the member starts empty."


def check_file_system(setup: MemberSetup, mounts: Sequence[str] | None = None) -> Finding | None:
    """Check the type of the file system. Returns None if the type is unknown."""
    kind = file_system_of(existing_parent(setup.data_dir), mounts)
    if not kind:
        return None
    found = f"{setup.data_dir} is on {kind}"
    if setup.wanted_voters and kind in (*_VOLATILE, *_LAYERS):
        return Finding(
            "file system", PASSED, found, "An elastic group automatically replaces a member that loses its data."
        )
    if kind in _VOLATILE:
        return Finding(
            "file system",
            ERROR,
            f"{found}, an in-memory file system",
            "A reboot erases the member's data. A single member then loses everything, and a larger group rejects it.",
            f"Put --data-dir on a disk. {_TAKE_DATA}",
        )
    if _REMOTE.match(kind):
        return Finding(
            "file system",
            ERROR,
            f"{found}, a network file system",
            "File locks may be unreliable on a network file system, and a network outage stalls the member.",
            f"Put --data-dir on a local disk. {_TAKE_DATA}",
        )
    if kind in _LAYERS:
        return Finding(
            "file system",
            WARNING,
            f"{found}, the container's writable layer",
            "The member's data is lost when the container is removed.",
            f"Mount a volume at this path. {_TAKE_DATA}",
        )
    return Finding("file system", PASSED, found, "The file system must survive a reboot and support file locks.")


def check_disk(setup: MemberSetup, seconds: float) -> tuple[Finding, float]:
    """Measure the fsync latency. Returns the finding and the p99 latency in seconds, or 0 if it is unknown."""
    why = "Every write waits until it is durable on a majority of the members."
    try:
        times = sorted(sync_times(existing_parent(setup.data_dir), seconds))
    except OSError as error:
        found = f"the disk was not measured, because user {current_user()} cannot write to {setup.data_dir}"
        return Finding("disk", ERROR, f"{found}: {error.strerror}", why, for_os_error(error)), 0.0
    most = times[math.ceil(0.99 * len(times)) - 1]
    found = f"fsync latency over {len(times)} writes: p99 {ms(most)}, max {ms(times[-1])}"
    stall = setup.options.disk_stall_timeout
    fix = "Use a faster disk, or one that is not shared with other busy processes."
    if most >= stall:
        why = f"A Raft leader whose disk stalls for disk_stall_timeout={stall:g} s transfers leadership."
        return Finding("disk", ERROR, found, why, fix), most
    # The answer to one heartbeat would come after the next heartbeat is due.
    if most > setup.options.heartbeat:
        return Finding("disk", WARNING, found, why, fix), most
    return Finding("disk", PASSED, found, why), most


# ---------------------------------------------------------------------------------------------------------------------
# Time.


def check_lag(setup: MemberSetup, lag: float) -> Finding:
    """Check the scheduling delay. `lag` is the longest delay that was measured, in seconds."""
    running = setup.reported is not None
    found = f"{'the member' if running else 'a test thread'} had a scheduling delay of up to {ms(lag)}"
    why = "Scheduling delays hold up heartbeats and responses, which causes elections and expired leases."
    shortest = setup.options.election_timeout[0]
    if lag <= shortest / 4:
        return Finding("lag", PASSED, found, why)
    fix = "Give the process more CPU time." + (
        ' Alternatively, run the member in its own process with mode="process".' if running else ""
    )
    return Finding("lag", ERROR if lag >= shortest else WARNING, found, why, fix)


def check_clock(setup: MemberSetup, error: float, seconds: float) -> Finding:
    """Check the clock rate. `error` is the relative error of the rate, measured over `seconds`."""
    drift = setup.options.clock_drift
    found = f"the clock's rate was corrected by {100 * abs(error):.4f} % over {seconds:.1f} s"
    why = f"Leases assume that clock rates differ by at most clock_drift={100 * drift:g} %. Clock skew is harmless."
    if abs(error) <= drift:
        return Finding("clock", PASSED, found, why)
    fix = "Make the time service slew the clock more slowly (chrony: maxslewrate). "
    fix += how_to_raise("clock_drift", math.ceil(1000 * abs(error)) / 1000, "To tolerate this rate instead")
    return Finding("clock", ERROR, found, why, fix)


def check_timeouts(setup: MemberSetup, disk: float, lag: float, round_trip: float) -> Finding:
    """Compare the election timeout with the measured delays.

    `disk` is the p99 fsync latency, `lag` the worst scheduling delay, and `round_trip` the slowest response of a
    member.
    """
    shortest, longest = setup.options.election_timeout
    answer = disk + lag + round_trip
    found = (
        f"election_timeout=({shortest:g}, {longest:g}), and responding to the Raft leader takes up to {ms(answer)}: "
        f"disk {ms(disk) if disk else 'not measured'}, lag {ms(lag)}, "
        f"round trip {ms(round_trip) if round_trip else 'not measured'}"
    )
    why = "If heartbeats arrive too late, followers replace a healthy Raft leader."
    if shortest >= 10 * answer:
        is_measured = disk > 0 and setup.control_error is None
        fix = "The disk or the member could not be measured. Fix that problem, and run this command again."
        if is_measured and setup.voters > 1 and not round_trip:
            return Finding("timeouts", SKIPPED, found, why)
        return warn_unless("timeouts", is_measured, found, why, fix)
    fix = "Find the cause of the delay."
    if options := options_for_delay(setup.options, answer):
        fix += f" If it has to stay, restart all members with these additions to COORD_OPTIONS: {options}"
    return Finding("timeouts", ERROR if shortest < 2 * answer else WARNING, found, why, fix)


# ---------------------------------------------------------------------------------------------------------------------
# The network and the other members.


def check_port(setup: MemberSetup) -> Finding:
    why = "Other members and clients connect to this address."
    if setup.bind is None:
        return Finding("port", PASSED, "no listen address is set, so this is a local, single-member group", why)
    try:
        address = parse_bind(setup.bind)
        is_opaque = setup.is_running if setup.pid is None else not can_inspect_processes()
        process = f" (process {setup.pid})" if setup.pid else ""
        if is_opaque and setup.reported is None:
            found = f"this system does not show whether the member{process} listens on {setup.bind}"
            return Finding("port", WARNING, found, why, "Pass the member's --control, or stop the member first.")
        # A member that responds has reported the address itself.
        if is_opaque or (setup.pid is not None and listens(setup.pid, address)):
            return Finding("port", PASSED, f"{setup.bind} is in use by this member{process}", why)
        if address.path:
            taken = is_listening(address)
            parent = os.path.dirname(address.path)
            if not taken and not address.path.startswith("@") and not os.access(parent, os.W_OK | os.X_OK):
                found = f"{setup.bind} cannot be created: {parent} is not a directory writable by user {current_user()}"
                return Finding("port", ERROR, found, why, "Create the directory, or choose another path for --bind.")
        else:
            taken = False
            target = look_up(parse_bind(setup.bind.replace("//*", "//0.0.0.0")))[0]
            with socket.socket(target.family, socket.SOCK_STREAM) as listener:
                bind_exclusively(listener, target.sockaddr)
                listener.listen(1)
    except ConfigurationError as error:
        return Finding("port", ERROR, str(error), why, "Correct --bind.")
    except OSError as error:
        found, _, fix = explain_bind(address, "bind", error.errno, str(error)).partition("; ")
        return Finding("port", ERROR, found.removeprefix("bind: "), why, fix)
    if taken:
        return Finding(
            "port",
            ERROR,
            f"another process is listening on {setup.bind}",
            why,
            "Stop that process, or choose another path.",
        )
    if is_ephemeral_port(address.port):
        found = f"{setup.bind} is free now, but the port is in the ephemeral range used for outgoing connections"
        fix = f"Choose a lower port, or reserve this one: sysctl net.ipv4.ip_local_reserved_ports={address.port}"
        return Finding("port", WARNING, found, why, fix)
    return Finding("port", PASSED, f"{setup.bind} is free", why)


def check_addresses(setup: MemberSetup, hosts: Mapping[str, Sequence[str]]) -> Finding | None:
    """Check that the members' addresses resolve correctly. Returns None for fewer than two members.

    `hosts` maps each member to the IP addresses that its address resolves to on this machine.
    """
    if len(hosts) < 2:
        return None
    why = "Each member connects to all other members at these addresses, from its own machine."
    unknown = [name for name, found in hosts.items() if not found]
    if unknown:
        found = ", ".join(f"{setup.peers[name]} of {name}" for name in unknown)
        fix = "Correct --peers or the DNS records, or use IP addresses."
        return Finding("addresses", ERROR, f"cannot resolve the host name: {found}", why, fix)
    near = [name for name, found in hosts.items() if all(ipaddress.ip_address(host).is_loopback for host in found)]
    spans_machines = len(near) < len(hosts)
    if spans_machines and (wrong := [name for name in near if not _uses_own_host_name(setup, name)]):
        found = ", ".join(f"{name} is {setup.peers[name]}, which resolves to {hosts[name][0]} here" for name in wrong)
        fix = "Use an address that the other machines can reach, and check /etc/hosts."
        return Finding("addresses", ERROR, f"{found}. Other machines cannot reach a loopback address", why, fix)
    if spans_machines and setup.bind is not None and (loopback := loopback_of(setup.bind)):
        found = f"{setup.bind} listens only on the loopback address {loopback}, which other machines cannot reach"
        fix = f"Set COORD_BIND or --bind to {every_interface(parse_bind(setup.bind).port)}."
        # A proxy may forward connections to an explicit loopback address.
        return Finding("addresses", WARNING if is_local(setup.bind) and not near else ERROR, found, why, fix)
    listed = ", ".join(f"{name} {found[0]}" for name, found in hosts.items())
    return Finding("addresses", PASSED, listed, why)


def _uses_own_host_name(setup: MemberSetup, name: str) -> bool:
    """Return whether member `name` is listed under this machine's host name.

    Debian's /etc/hosts resolves that name to 127.0.1.1, but the other machines get the real address.
    """
    own = setup.peers.get(setup.name or "", "")
    return bool(own) and not is_local(own) and parse_bind(own).host == parse_bind(setup.peers[name]).host


def check_advertised_address(setup: MemberSetup) -> Finding | None:
    """Check that peers connect to the port or path on which the member listens. Returns a warning, or None."""
    dialled = setup.peers.get(setup.name or "")
    try:
        if setup.bind is None or not dialled or has_same_port_or_path(dialled, setup.bind):
            return None
    except ConfigurationError:
        return None  # the settings check or the port check reports it
    found = f"the other members connect to {dialled}, but this member listens on {setup.bind}"
    why = "The member is reachable only if connections are forwarded to its listen address."
    return Finding("dialled", WARNING, found, why, "Unless you use forwarding, correct --bind or --peers.")


def check_members(setup: MemberSetup, answers: Mapping[str, ProbeResult]) -> Finding:
    """Check that the other members are reachable. `answers` holds the result of querying each of them."""
    why = "Every write needs a majority of the voters."
    if not answers and setup.voters > 1:
        found = "the other members were not checked, because their addresses are unknown"
        return Finding("members", WARNING, found, why, "Run this command again when the member has joined its group.")
    if not answers:
        return Finding("members", PASSED, "there are no other members", why)
    silent = {name: answer.problem for name, answer in answers.items() if answer.round_trip is None}
    trips = [f"{name} {ms(each.round_trip)}" for name, each in answers.items() if each.round_trip is not None]
    if not silent:
        return Finding("members", PASSED, f"slowest round trips: {', '.join(trips)}", why)
    found = "; ".join([*(f"{name} is unavailable: {problem}" for name, problem in silent.items()), *trips])
    if setup.encrypted and setup.keys is None:
        return Finding(
            "members",
            WARNING,
            "the connections to the other members cannot be checked without a key, because the group is encrypted",
            why,
            "Set COORD_SECRET or pass --key, and pass --allowed if the group uses a key list.",
        )
    fix = "Start the members, and fix any health problem. Then check routes, firewalls, keys and the group name."
    if not trips and not setup.is_running:
        # Only a warning, because a service may run this command before its start, when the whole group is stopped.
        return Finding("members", WARNING, f"no member is responding: {found}", why, fix)
    return Finding("members", ERROR, found, why, fix)


def check_group(setup: MemberSetup, answers: Mapping[str, ProbeResult]) -> Finding | None:
    """Check whether a second group has the same name. Returns None if no such group is detected."""
    why = "Two groups with the same name can grant the same lock twice and run the same job twice."
    if conflict := read_conflict(OsFiles(), setup.data_dir):
        return Finding("group", ERROR, conflict, why, "Keep only one group. This check passes once the member starts.")
    try:
        identity = read_identity(OsFiles(), setup.data_dir)
    except DamagedIdentity, OSError, CoordError:
        return None  # `check_directory` reports it
    own = identity.group_number if identity is not None else 0
    others = [name for name, answer in answers.items() if own and answer.group_number not in (0, own)]
    if not others:
        return None
    found = f"another group named {setup.group!r} is responding at the address of {', '.join(others)}"
    return Finding("group", ERROR, found, why, "Keep only one group. See docs/advanced/elastic-groups.md.")


def check_software(setup: MemberSetup) -> Finding:
    """Compare the installed software with the release that the member is running."""
    why = "A member keeps running the release it was started with until it is restarted."
    names = "pyzmq", "msgpack", "prometheus-client", "cronsim"
    libraries = ", ".join(f"{name} {metadata.version(name)}" for name in names)
    found = f"coord {__version__}, Python {platform.python_version()}, {libraries}"
    runs = __version__ if setup.reported is None else setup.reported["release"]
    if runs != __version__:
        found = f"the member is running coord {runs}, but this machine has {found}"
        return Finding(
            "software", WARNING, found, why, "Restart the members one at a time. See docs/operations/upgrade.md."
        )
    if msgpack.Packer.__module__ == "msgpack.fallback":
        why = "msgpack encodes every message and command, and is much slower without its C extension."
        return Finding(
            "software", WARNING, f"{found}; msgpack has no C extension", why, "Install a binary wheel of msgpack."
        )
    return Finding("software", PASSED, found, why)


def check_versions(setup: MemberSetup) -> Finding | None:
    """Check the protocol versions. Returns None unless a running member reports them."""
    if setup.reported is None:
        return None
    cluster_version, max_versions = (
        setup.reported["protocol"],
        {name: number for name, number in setup.reported["speaks"].items() if number},
    )
    listed = ", ".join(f"{name} {number}" for name, number in max_versions.items())
    found = (
        f"the cluster protocol version is {cluster_version}; highest version per member: {listed or 'not yet known'}"
    )
    why = "New protocol features are enabled only when every member supports them."
    if problem := version.objection(cluster_version, version.NEWEST):
        return Finding(
            "protocol",
            ERROR,
            f"{found}; this command is from an incompatible release: {problem}",
            why,
            "Upgrade coord.",
        )
    if len(set(max_versions.values())) > 1:
        return Finding("protocol", WARNING, found, why, "Finish the upgrade. See docs/operations/upgrade.md.")
    return warn_unless("protocol", bool(max_versions), found, why, "Run this command on a member that has joined.")


def check_voters(setup: MemberSetup) -> Finding:
    count, wanted = setup.voters, setup.wanted_voters
    if not count or (setup.reported is not None and setup.name not in setup.peers):
        why = "A process is not a member while it is a spare, is waiting for its group, or is refused by it."
        return Finding(
            "voters",
            WARNING,
            "this process is not a member",
            why,
            "Check this process's log or /readyz, or run this command on a member.",
        )
    found = f"{count} voter{'s' * (count != 1)}; a write needs {majority(count)}"
    if count < wanted:
        why = f"voters={wanted} requires that many running replicas. With DNS seeds, DNS must list all of them."
        if count == 2:
            return Finding("voters", WARNING, found, f"{TWO_HOSTS_RISK} {why}", "Start a third replica.")
        return Finding("voters", WARNING, found, why, "Start more replicas, unless this size is intended.")
    if count == 2:
        return Finding("voters", WARNING, found, TWO_HOSTS_RISK, TWO_HOSTS_REMEDY)
    why = "An odd number of voters is best: 4 voters tolerate no more failures than 3, and have more ways to fail."
    if count % 2:
        return Finding("voters", PASSED, found, why)
    fix = how_to_get_odd_voters(count, is_elastic=bool(wanted))
    return Finding("voters", WARNING, found, why, fix)


def check_encryption(setup: MemberSetup) -> Finding:
    why = "Without keys, anyone who can connect can read and write all data."
    if setup.key_problem:
        fix = "Correct COORD_SECRET, or the --key or --allowed file or its permissions."
        return Finding("keys", ERROR, setup.key_problem, why, fix)
    if setup.encrypted or setup.keys is not None:
        try:
            generated = setup.name is None and setup.wanted_voters > 0
            check_keys(setup.keys, generate_name() if generated else setup.name, generated=generated)
        except ConfigurationError as error:
            return Finding("keys", ERROR, str(error), why, "Correct the --allowed file.")
        return Finding("keys", PASSED, "connections are encrypted, and unknown peers are rejected", why)
    if setup.bind is None or is_local(setup.bind):
        return Finding("keys", PASSED, "no keys are configured, but only this machine can connect", why)
    if setup.insecure or setup.reported is not None:  # the group runs without keys, so no secret was lost
        fix = "Create a key with coord keygen, and give it to all members and clients. See docs/operations/security.md."
    else:
        fix = how_to_get_keys(has_data=has_group_data(setup.data_dir))
    if setup.insecure or setup.is_running:
        return Finding("keys", WARNING, f"no keys are configured, and other machines may reach {setup.bind}", why, fix)
    return Finding(
        "keys",
        ERROR,
        f"the member will not start, because it has no keys and other machines could reach {setup.bind}",
        why,
        fix,
    )


# ---------------------------------------------------------------------------------------------------------------------
# The process.


def check_descriptors(setup: MemberSetup) -> Finding | None:
    """Check the file descriptor limit of the member's process. Returns None if there is no limit.

    If the member is stopped or the system has no /proc, use this process's limit, which a member started from here
    would inherit.
    """
    why = "A member that runs out of file descriptors cannot accept clients or open its log."
    if setup.is_running and setup.pid is None and can_inspect_processes():
        text = "the member's process is not visible, so its limits and its environment were not checked"
        return Finding("ulimit", WARNING, text, why, "Run this command as the member's user, and in its container.")
    own = descriptor_limit()
    found = descriptors_of(setup.pid) if setup.pid is not None and can_inspect_processes() else None
    allowed = own if found is None else found
    if allowed == math.inf:
        return None
    needed = setup.options.max_clients + DESCRIPTORS
    purpose = f"max_clients={setup.options.max_clients}"
    with suppress(ConfigurationError):  # `check_port` reports a malformed address
        # One machine rarely has that many clients, and the member warns if it runs low.
        if setup.bind is None or is_local(setup.bind):
            needed = DESCRIPTORS
            purpose = "a member with a few local clients"
    whose = f"process {setup.pid}" if found is not None else "a process started here"
    text = f"{whose} has a limit of {allowed} file descriptors; {purpose} needs {needed}"
    if setup.pid is not None and found is not None and descriptors_in_use(setup.pid) >= found:
        text = f"{whose} is using all of its {found} file descriptors"
        return Finding("ulimit", ERROR, text, why, "Restart the process. Fix any leak, or raise its limit (ulimit -n).")
    if allowed >= needed:
        return Finding("ulimit", PASSED, text, why)
    fix = f"Run ulimit -n {needed}, set LimitNOFILE={needed} in the systemd unit, or lower the max_clients option."
    return Finding("ulimit", ERROR, text, why, fix)


def check_metrics(setup: MemberSetup, environment: Mapping[str, str]) -> Finding | None:
    """Check the multiprocess directory of prometheus_client. Returns None if multiprocess mode is off.

    `environment` is this process's environment, which is used if the member's process is unknown.
    """
    variables = environment_of(setup.pid) if setup.pid is not None and can_inspect_processes() else environment
    path = variables.get("PROMETHEUS_MULTIPROC_DIR")
    if not path:
        return None
    why = "prometheus_client stores each process's metrics in this directory, and aggregates all files in it."
    if not os.path.isdir(path) or not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        found = f"PROMETHEUS_MULTIPROC_DIR={path} is not a directory writable by user {current_user()}"
        return Finding("metrics", ERROR, found, why, "Create the directory before the first process starts.")
    owners = {int(match[1]) for name in os.listdir(path) if (match := re.fullmatch(r".*_(\d+)\.db", name))}
    if not can_inspect_processes():
        found = f"{path} holds metrics of {len(owners)} processes, and this system does not show which have exited"
        return Finding("metrics", SKIPPED, found, why)
    gone = sorted(pid for pid in owners if not os.path.exists(f"/proc/{pid}"))
    found = f"{path} holds metrics of {len(owners)} processes, of which {len(gone)} have exited"
    if not gone:
        return Finding("metrics", PASSED, found, why)
    fix = "Empty the directory when the service starts. Call multiprocess.mark_process_dead(pid) when a worker exits."
    return Finding("metrics", WARNING, found, why, fix)


def check_framework(setup: MemberSetup) -> Finding | None:
    """Check for uWSGI or gevent in the member's process. Returns None if neither is found or no member is running."""
    if setup.pid is None or not can_inspect_processes():
        return None
    arguments = arguments_of(setup.pid)
    if arguments and os.path.basename(arguments[0]).startswith("uwsgi"):
        found = f"process {setup.pid} is uWSGI"
        why = "Without thread support, uWSGI workers run the member only while they are handling a request."
        given = {argument.partition("=")[0] for argument in arguments}
        if "--enable-threads" in given:
            return Finding("host", PASSED, f"{found}, with threads", why)
        fix = "Start uWSGI with --enable-threads, and with --py-call-uwsgi-fork-hooks or --lazy-apps."
        return Finding("host", WARNING, f"{found}, and its arguments do not enable threads", why, fix)
    if has_loaded(setup.pid, "gevent"):
        found = f"process {setup.pid} has loaded gevent and is running the member in-process"
        why = "If gevent replaces threads with greenlets, every CPU-bound greenlet blocks the member."
        fix = "Call gevent.monkey.patch_all() before starting coord, so that the member runs in its own process."
        return Finding("host", WARNING, found, why, fix)
    return None
