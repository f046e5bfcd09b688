"""The checks of `coord doctor`: each looks at one thing, and says what it found, why that matters, and what to do.

What must not live here: how things are measured (`coord.cli.measure`), the order of the checks and how their findings
are shown (`coord.cli.doctor`).
"""

from __future__ import annotations

import ipaddress
import math
import os
import platform
import re
import resource
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from importlib import metadata
from typing import Any

import msgpack

from coord._version import __version__
from coord.cli.measure import (
    Answer,
    arguments_of,
    descriptors_of,
    environment_of,
    file_system_of,
    has_loaded,
    listens,
    sync_times,
)
from coord.errors import ConfigurationError, CoordError
from coord.machine.quotas import JOB_QUOTA_FACTOR
from coord.member.conflict_file import read_conflict
from coord.options import Options
from coord.raft.quorum import majority
from coord.runtime.dns_seeds import DnsSeeds
from coord.runtime.member_config import ALONE, DESCRIPTORS, generate_name
from coord.security.keys import Keys, check_keys
from coord.storage.directory import DamagedIdentity, read_identity
from coord.storage.files import OsFiles
from coord.transports.address import explain_bind, is_lent, is_local, leads_to, look_up, parse_bind
from coord.transports.probe import somebody_listens
from coord.wire import version

FINE, DOUBTFUL, WRONG = "ok", "warning", "wrong"


@dataclass(frozen=True)
class Finding:
    """The result of one check."""

    check: str
    mark: str
    found: str
    why: str
    #: What to do; empty if nothing is to be done.
    fix: str = ""


@dataclass(frozen=True)
class Place:
    """The place where a member runs, or will run, and the member's settings."""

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
    #: Why there are no keys, though there should be.
    key_problem: str = ""
    encrypted: bool = False
    insecure: bool = False
    #: With DNS seeds: their name, and how many addresses a bootstrap needs (0 if this member never bootstraps).
    dns: DnsSeeds | None = None
    expect: int = 0
    advertise: str | None = None
    #: Id of the process that runs the member; None if there is none, or it cannot be seen.
    pid: int | None = None
    #: What the running member reports about itself; None if no member here answers commands.
    says: Mapping[str, Any] | None = None


def ms(seconds: float) -> str:
    return f"{1000 * seconds:.{0 if seconds >= 0.1 else 1 if seconds >= 0.01 else 2}f} ms"


def mib(size: int) -> str:
    return f"{size / (1 << 20):.0f} MiB"


# ---------------------------------------------------------------------------------------------------------------------
# The directory and its disk.


def check_directory(place: Place) -> Finding:
    why = "log, votes and snapshots are kept there: a member that loses them is another member"
    path = place.data_dir
    if not os.path.isdir(path):
        parent = existing_parent(path)
        if os.path.isdir(parent) and os.access(parent, os.W_OK | os.X_OK):
            return Finding("directory", FINE, f"{path} is made at the first start", why)
        return Finding(
            "directory", WRONG, f"{path} is no directory, and cannot be made", why, f"make it, for user {os.geteuid()}"
        )
    owner = os.stat(path).st_uid
    if owner != os.geteuid() or not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        return Finding(
            "directory",
            WRONG,
            f"{path} is user {owner}'s, and this is user {os.geteuid()}",
            "a member must be able to write there, and whoever may write there is the member",
            f"run this, and the member, as user {owner}; or chown -R {os.geteuid()} {path}",
        )
    try:
        identity = read_identity(OsFiles(), path)
    except (DamagedIdentity, OSError, CoordError) as error:
        return Finding(
            "directory",
            WRONG,
            f"{path}: the identity cannot be read: {error}",
            why,
            "see docs/operations/recovery.md: a lost disk",
        )
    if identity is None:
        return Finding("directory", FINE, f"{path} has no member yet", why)
    whose = f"{path} is member {identity.name!r} of group {identity.group!r}"
    if place.name is None and place.says is None and identity.name != ALONE and not place.wanted_voters:
        return Finding(
            "directory",
            DOUBTFUL,
            f"{whose}; {'it takes no commands' if place.pid else 'it does not run'}, and was not described",
            "what is said below is of a group of one, but for this machine",
            f"give this command what the member is given: --name {identity.name}, --bind, --peers ...",
        )
    if place.name not in (None, identity.name) or identity.group != place.group:
        return Finding(
            "directory",
            WRONG,
            f"{whose}, not {place.name or identity.name!r} of {place.group!r}",
            "a member does not start on another's data",
            "give each member a directory of its own, or the right --name and --group",
        )
    return Finding("directory", FINE, whose + (f", run by process {place.pid}" if place.pid else ""), why)


def existing_parent(path: str) -> str:
    """`path` if it exists, else its nearest parent that does."""
    path = os.path.abspath(path)
    while not os.path.lexists(path):
        path = os.path.dirname(path)
    return path


def check_room(place: Place) -> Finding:
    """How much the disk has left."""
    why = "a member whose disk is full acknowledges nothing, and does not lead, until there is room"
    disk = os.statvfs(existing_parent(place.data_dir))
    free = disk.f_bavail * disk.f_frsize
    options = place.options
    # Three log segments: the one being written, the one made in advance, and one more while a snapshot is made. There
    # can be two snapshots at a time, each with the quota of the application and that of jobs.
    least = 3 * options.wal_segment_bytes
    most = least + 2 * (1 + JOB_QUOTA_FACTOR) * options.max_state_bytes
    found = f"{mib(free)} are free; log and snapshots take up to {mib(most)}"
    if free >= most:
        return Finding("room", FINE, found, why)
    return Finding("room", DOUBTFUL if free >= least else WRONG, found, why, "make room, or lower max_state_bytes")


_VOLATILE = ("tmpfs", "ramfs", "rootfs")
_LAYERS = ("overlay", "aufs")
_REMOTE = re.compile(r"nfs|cifs|smb|9p$|ceph|gluster|lustre|fuse\.(sshfs|s3fs|gcsfuse|rclone)")


def check_file_system(place: Place, mounts: Sequence[str] | None = None) -> Finding | None:
    """None if the system does not say which file system it is."""
    kind = file_system_of(existing_parent(place.data_dir), mounts)
    if not kind:
        return None
    found = f"{place.data_dir} is on {kind}"
    if place.wanted_voters and kind in (*_VOLATILE, *_LAYERS):
        return Finding("file system", FINE, found, "with voters set, the group replaces a member that loses its data")
    if kind in _VOLATILE:
        return Finding(
            "file system",
            WRONG,
            f"{found}, which is memory",
            "after a restart of the machine the member has forgotten whom it voted for, and is refused",
            "give a --data-dir on a disk",
        )
    if _REMOTE.match(kind):
        return Finding(
            "file system",
            WRONG,
            f"{found}, which is another machine's",
            "its locks do not keep a second process out for sure, and the member stops when the network does",
            "give a --data-dir on a disk of this machine",
        )
    if kind in _LAYERS:
        return Finding(
            "file system",
            DOUBTFUL,
            f"{found}, which is a container's own layer",
            "it goes with the container, and the member with it",
            "mount a volume there",
        )
    return Finding("file system", FINE, found, "it has to outlive the machine's restart, and to keep others out")


def check_disk(place: Place, seconds: float) -> tuple[Finding, float]:
    """Returns the finding, and the time within which 99 % of the writes were durable."""
    why = "every write waits until a majority of the disks has it"
    try:
        times = sorted(sync_times(existing_parent(place.data_dir), seconds))
    except OSError as error:
        problem = f"{place.data_dir} cannot be written: {error.strerror}"
        return Finding("disk", WRONG, problem, why, "fix its mode, its mount or its space"), 0.0
    most = times[math.ceil(0.99 * len(times)) - 1]
    found = f"99 % of {len(times)} writes were durable within {ms(most)}, the slowest after {ms(times[-1])}"
    stall = place.options.disk_stall_timeout
    fix = "use a quicker disk, or one that nobody else keeps busy"
    if most >= stall:
        why = f"a leader whose disk has not answered for disk_stall_timeout={stall:g} s hands over"
        return Finding("disk", WRONG, found, why, fix), most
    # The answer to one heartbeat would come after the next heartbeat is due.
    if most > place.options.heartbeat:
        return Finding("disk", DOUBTFUL, found, why, fix), most
    return Finding("disk", FINE, found, why), most


# ---------------------------------------------------------------------------------------------------------------------
# Time.


def check_lag(place: Place, lag: float) -> Finding:
    """lag: by how much a wake-up was late, at worst."""
    running = place.says is not None
    found = f"{'the member' if running else 'a thread of this machine'} woke up to {ms(lag)} late"
    why = "who wakes late sends and answers late: others stand for election, leases end"
    shortest = place.options.election_timeout[0]
    if lag <= shortest / 4:
        return Finding("lag", FINE, found, why)
    fix = "give the process more processor time" + (
        ', or the member a process of its own: mode="process", or coord node' if running else ""
    )
    return Finding("lag", WRONG if lag >= shortest else DOUBTFUL, found, why, fix)


def check_clock(place: Place, error: float, seconds: float) -> Finding:
    """error: the fraction by which the clock's rate was wrong, measured over `seconds`."""
    drift = place.options.clock_drift
    found = f"the clock's rate was corrected by {100 * abs(error):.4f} % over {seconds:.1f} s"
    why = f"leases trust two clocks to differ by clock_drift={100 * drift:g} % in rate; what time they show is all one"
    if abs(error) <= drift:
        return Finding("clock", FINE, found, why)
    fix = (
        "have the time service correct the clock more slowly (chrony: maxslewrate), or raise clock_drift on all members"
    )
    return Finding("clock", WRONG, found, why, fix)


def check_timeouts(place: Place, disk: float, lag: float, round_trip: float) -> Finding:
    """disk: the time within which 99 % of the writes are durable. lag, round_trip: the longest delay of a wake-up, and
    of a member's answer."""
    shortest, longest = place.options.election_timeout
    answer = disk + lag + round_trip
    found = (
        f"election_timeout=({shortest:g}, {longest:g}), and to answer a leader takes up to {ms(answer)}: "
        f"disk {ms(disk)}, lag {ms(lag)}, round trip {ms(round_trip)}"
    )
    why = "followers that hear of their leader too late depose it, though it is well"
    if shortest >= 10 * answer:
        return Finding("timeouts", FINE, found, why)
    wanted = math.ceil(100 * answer) / 10
    fix = (
        f"on all members: --option election_timeout=[{wanted:g},{2 * wanted:g}] --option "
        f"session_ttl={max(place.options.session_ttl, math.ceil(4 * wanted + 2)):g}; or find out what is slow"
    )
    return Finding("timeouts", WRONG if shortest < 2 * answer else DOUBTFUL, found, why, fix)


# ---------------------------------------------------------------------------------------------------------------------
# The network and the other members.


def check_port(place: Place) -> Finding:
    why = "the other members, and clients, reach it there"
    if place.bind is None:
        return Finding("port", FINE, "it listens nowhere: a group of one, for this process or machine alone", why)
    try:
        address = parse_bind(place.bind)
        if place.pid is not None and listens(place.pid, address):
            return Finding("port", FINE, f"{place.bind} is this member's, process {place.pid}", why)
        target = look_up(parse_bind(place.bind.replace("//*", "//0.0.0.0")))[0]
        if address.path:
            taken = somebody_listens(target)
            parent = os.path.dirname(address.path)
            if not taken and not address.path.startswith("@") and not os.access(parent, os.W_OK | os.X_OK):
                found = f"{place.bind} cannot be made: {parent} is no directory that user {os.geteuid()} can write"
                return Finding("port", WRONG, found, why, "make it, or choose another path for --bind")
        else:
            taken = False
            with socket.socket(target.family, socket.SOCK_STREAM) as listener:
                # As libzmq does: remains of old connections do not make the port look taken.
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                listener.bind(target.sockaddr)
                listener.listen(1)
    except ConfigurationError as error:
        return Finding("port", WRONG, str(error), why, "correct --bind")
    except OSError as error:
        found, _, fix = explain_bind(address, "bind", error.errno, str(error)).partition("; ")
        return Finding("port", WRONG, found.removeprefix("bind: "), why, fix or "see --bind")
    if taken:
        return Finding(
            "port", WRONG, f"another process listens on {place.bind}", why, "stop it, or choose another path"
        )
    if is_lent(address.port):
        found = f"{place.bind} is free now, but the system also gives that port to outgoing connections"
        fix = f"choose a lower one, or: sysctl net.ipv4.ip_local_reserved_ports={address.port}"
        return Finding("port", DOUBTFUL, found, why, fix)
    return Finding("port", FINE, f"{place.bind} is free", why)


def check_addresses(place: Place, hosts: Mapping[str, Sequence[str]]) -> Finding | None:
    """hosts: by member, the IP addresses behind its address, as this machine resolves them. None for fewer than two
    members."""
    if len(hosts) < 2:
        return None
    why = "each member dials all others at these addresses, from its own machine"
    unknown = [name for name, found in hosts.items() if not found]
    if unknown:
        found = ", ".join(f"{place.peers[name]} of {name}" for name in unknown)
        fix = "correct --peers, or the name service, or write numbers"
        return Finding("addresses", WRONG, f"no host is known by the name: {found}", why, fix)
    near = [name for name, found in hosts.items() if all(ipaddress.ip_address(host).is_loopback for host in found)]
    if near and len(near) < len(hosts):
        # Debian's /etc/hosts gives a machine's own name the address 127.0.1.1.
        found = ", ".join(f"{name} is {place.peers[name]}, which is {hosts[name][0]} here" for name in near)
        fix = "give the address that the other machines know it by; see /etc/hosts"
        return Finding("addresses", WRONG, f"{found}: that is each machine itself", why, fix)
    told = ", ".join(f"{name} {found[0]}" for name, found in hosts.items())
    return Finding("addresses", FINE, told, why)


def check_dialled(place: Place) -> Finding | None:
    """None unless the others dial another port, or path, than the member listens on."""
    dialled = place.peers.get(place.name or "")
    try:
        if place.bind is None or not dialled or leads_to(dialled, place.bind):
            return None
    except ConfigurationError:
        return None  # the check of the settings, or of the port, says what is wrong
    found = f"the others dial {dialled}, and it listens on {place.bind}"
    why = "they reach it only if something forwards the one to the other"
    return Finding("dialled", DOUBTFUL, found, why, "correct --bind, or its address in --peers, unless that is so")


def check_members(place: Place, answers: Mapping[str, Answer]) -> Finding:
    """answers: what asking each of the other members gave."""
    why = "a majority has to agree to every write"
    if not answers:
        return Finding("members", FINE, "there are no others to be reached", why)
    silent = {name: answer.problem for name, answer in answers.items() if answer.round_trip is None}
    trips = [f"{name} {ms(each.round_trip)}" for name, each in answers.items() if each.round_trip is not None]
    if not silent:
        return Finding("members", FINE, f"the slowest of some answers: {', '.join(trips)}", why)
    found = "; ".join([*(f"{name} does not serve: {problem}" for name, problem in silent.items()), *trips])
    if place.encrypted and place.keys is None:
        return Finding(
            "members",
            DOUBTFUL,
            "the group is encrypted, so they were not asked",
            why,
            "give --key, and --allowed if any",
        )
    fix = "start them, and see that this machine reaches their addresses: routes, firewalls, keys, the group's name"
    if not trips and place.says is None:
        return Finding("members", DOUBTFUL, f"none serves, as before a group's first start: {found}", why, fix)
    return Finding("members", WRONG, found, why, fix)


def check_group(place: Place, answers: Mapping[str, Answer]) -> Finding | None:
    """Check for a second group of this name. Returns None if there is no sign of one."""
    why = "two groups of one name grant the same lock twice, and run the same job twice"
    if conflict := read_conflict(OsFiles(), place.data_dir):
        return Finding("group", WRONG, conflict, why, "keep one group; this check passes once the member starts")
    try:
        identity = read_identity(OsFiles(), place.data_dir)
    except (DamagedIdentity, OSError, CoordError):
        return None  # `check_directory` reports it
    own = identity.group_number if identity is not None else 0
    others = [name for name, answer in answers.items() if own and answer.group_number not in (0, own)]
    if not others:
        return None
    found = f"another group named {place.group!r} answers at the address of {', '.join(others)}"
    return Finding("group", WRONG, found, why, 'keep one group: see "Two groups of one name" in docs/operations/members.md')


def check_software(place: Place) -> Finding:
    """The software installed here, and the release that the member runs."""
    why = "a member goes on with the software it was started with"
    names = "pyzmq", "msgpack", "prometheus-client", "cronsim"
    libraries = ", ".join(f"{name} {metadata.version(name)}" for name in names)
    found = f"coord {__version__}, Python {platform.python_version()}, {libraries}"
    runs = __version__ if place.says is None else place.says["release"]
    if runs != __version__:
        found = f"the member runs coord {runs}; installed here: {found}"
        return Finding("software", DOUBTFUL, found, why, "start the member again, one at a time: docs/operations/upgrade.md")
    if msgpack.Packer.__module__ == "msgpack.fallback":
        why = "every message and every command passes through it, and without its compiled part it is far slower"
        return Finding(
            "software", DOUBTFUL, f"{found}; msgpack is interpreted", why, "install a wheel of msgpack for this Python"
        )
    return Finding("software", FINE, found, why)


def check_versions(place: Place) -> Finding | None:
    """None unless a running member here reports the versions."""
    if place.says is None or "speaks" not in place.says:
        return None
    force, speaks = place.says["protocol"], {name: number for name, number in place.says["speaks"].items() if number}
    told = ", ".join(f"{name} {number}" for name, number in speaks.items())
    found = f"protocol version {force} is in force; the newest that each speaks: {told or 'not yet known'}"
    why = "nothing new is used before the last member's software knows it"
    if problem := version.objection(force, version.NEWEST):
        return Finding(
            "protocol", WRONG, f"{found}; the software of this command is another: {problem}", why, "upgrade"
        )
    if len(set(speaks.values())) > 1:
        return Finding("protocol", DOUBTFUL, found, why, "finish the upgrade: docs/operations/upgrade.md")
    return Finding("protocol", FINE, found, why)


def check_voters(place: Place) -> Finding:
    count, wanted = place.voters, place.wanted_voters
    if not count:
        why = "a process that is a spare, or still waits for its group, has no list of members"
        return Finding("voters", DOUBTFUL, "this process is not a member", why, "check its log, /readyz or a member")
    spare = count - majority(count)
    found = f"{count} voter{'s' * (count != 1)}: the group survives the loss of {spare or 'none'}"
    if count < wanted:
        why = f"voters={wanted} needs that many running replicas, which DNS seeds must list"
        return Finding("voters", DOUBTFUL, found, why, "start more replicas, unless this size is intended")
    why = "an even number survives no more failures than one less, and has one more that can fail"
    if count % 2:
        return Finding("voters", FINE, found, why)
    fix = f"take in one more, or make it {count - 1}: coord member add, coord member remove"
    return Finding("voters", DOUBTFUL, found, why, fix)


def check_encryption(place: Place) -> Finding:
    why = "whoever can connect without a key can read and write everything"
    if place.key_problem:
        return Finding("keys", WRONG, place.key_problem, why, "correct the file of --key or --allowed, or its mode")
    if place.encrypted or place.keys is not None:
        try:
            generated = place.name is None and place.wanted_voters > 0
            check_keys(place.keys, generate_name() if generated else place.name, generated=generated)
        except ConfigurationError as error:
            return Finding("keys", WRONG, str(error), why, "correct the file of --allowed")
        return Finding("keys", FINE, "connections are encrypted, and strangers are refused", why)
    if place.bind is None or is_local(place.bind):
        return Finding("keys", FINE, "no keys, and only this machine can connect", why)
    fix = "make a key with coord keygen, and give it to all members and clients: docs/operations/security.md"
    if place.insecure or place.says is not None:
        return Finding("keys", DOUBTFUL, f"no keys, and other machines can reach {place.bind}", why, fix)
    return Finding("keys", WRONG, f"no keys, and other machines could reach {place.bind}: it will not start", why, fix)


# ---------------------------------------------------------------------------------------------------------------------
# The process.


def check_descriptors(place: Place) -> Finding:
    """Checks how many descriptors the member's process may have. If that is unknown, this process's own limit counts,
    as a member started from here would inherit it."""
    own = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    found = descriptors_of(place.pid) if place.pid is not None else None
    allowed = own if found is None else found
    clients = place.options.max_clients
    needed = clients + DESCRIPTORS if place.bind is not None else DESCRIPTORS
    whose = f"process {place.pid}" if found is not None else "a process started here"
    text = f"{whose} may have {allowed} files and connections open; max_clients={clients} needs {needed}"
    why = "without one left it can neither take a client in nor open its own log"
    if allowed == resource.RLIM_INFINITY or allowed >= needed:
        return Finding("ulimit", FINE, text, why)
    fix = f"ulimit -n {needed}, or LimitNOFILE={needed} in a systemd unit; or --option max_clients=N with fewer"
    return Finding("ulimit", WRONG, text, why, fix)


def check_metrics(place: Place, environment: Mapping[str, str]) -> Finding | None:
    """None unless prometheus_client shares metrics between processes. environment: this process's own, used if the
    member's process is unknown."""
    told = environment_of(place.pid) if place.pid is not None else environment
    path = told.get("PROMETHEUS_MULTIPROC_DIR")
    if not path:
        return None
    why = "there prometheus_client keeps the figures of each process, and adds up all that it finds"
    if not os.path.isdir(path) or not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        found = f"PROMETHEUS_MULTIPROC_DIR={path} is no directory that user {os.geteuid()} can write"
        return Finding("metrics", WRONG, found, why, "make it before the first process starts")
    owners = {int(match[1]) for name in os.listdir(path) if (match := re.fullmatch(r".*_(\d+)\.db", name))}
    gone = sorted(pid for pid in owners if not os.path.exists(f"/proc/{pid}")) if os.path.exists("/proc/self") else []
    found = f"{path} holds figures of {len(owners)} processes, {len(gone)} of them gone"
    if not gone:
        return Finding("metrics", FINE, found, why)
    fix = "empty it whenever the whole service starts; call multiprocess.mark_process_dead(pid) when a worker ends"
    return Finding("metrics", DOUBTFUL, found, why, fix)


def check_host(place: Place) -> Finding | None:
    """Looks for uWSGI or gevent in the process that runs the member. None if there is neither, or no such process."""
    if place.pid is None:
        return None
    arguments = arguments_of(place.pid)
    if arguments and os.path.basename(arguments[0]).startswith("uwsgi"):
        found = f"process {place.pid} is uWSGI"
        why = "without threads of their own its workers run the member only while they answer a request"
        given = {argument.partition("=")[0] for argument in arguments}
        if "--enable-threads" in given:
            return Finding("host", FINE, f"{found}, with threads", why)
        fix = "give it --enable-threads, and --py-call-uwsgi-fork-hooks or --lazy-apps"
        return Finding("host", DOUBTFUL, f"{found}, and its arguments do not enable threads", why, fix)
    if has_loaded(place.pid, "gevent"):
        found = f"process {place.pid} has loaded gevent, and runs the member itself"
        why = "if gevent takes the place of threads there, the member waits for every greenlet that computes"
        fix = "call gevent.monkey.patch_all() before coord is started: the member gets a process of its own then"
        return Finding("host", DOUBTFUL, found, why, fix)
    return None
