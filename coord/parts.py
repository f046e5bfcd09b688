"""What members and clients run on, for the modules in `coord.loading.WAITING`, which do not import it themselves.

What must not live here: anything but imports.
"""
# ruff: noqa: F401

from __future__ import annotations

import coord.peer_list as peer_list
from coord.api import election as elections
from coord.api import lock as locks
from coord.api import once as jobs
from coord.api import register as registers
from coord.api.caller import Caller, caller_of
from coord.api.checks import patience
from coord.api.cluster import Cluster
from coord.api.config_map import ConfigMap
from coord.api.election import Election
from coord.api.healthcheck import watch_health
from coord.api.local_view import LocalView
from coord.api.lock import Lock
from coord.api.once import Job, end_work
from coord.api.recipes.barrier import Barrier, DoubleBarrier
from coord.api.recipes.counter import Counter
from coord.api.recipes.party import Party
from coord.api.register import Decisions, Register
from coord.api.remote_view import RemoteView
from coord.api.session import Session
from coord.api.status import Member, Status
from coord.api.transactions.registry import Transactions
from coord.api.transactions.three_phase import ThreePhaseTransaction
from coord.api.transactions.transaction import DistributedTransaction
from coord.client import Client
from coord.control.on_demand import Control
from coord.engine.counters import Counters
from coord.engine.loop import Loop
from coord.health import ClientHealth, Health, MemberHealth
from coord.member.conflict_file import read_conflict, record_conflict
from coord.member.epoch import founding_epoch
from coord.member.figures import figures_of, round_trips_of
from coord.member.promised_leases import promised
from coord.member.replica import Replica, member_of
from coord.metrics.register import expose, parse_site
from coord.options import KEY_BYTES_MAX, Options, check_member
from coord.peer_list import DnsName
from coord.raft.membership import MemberRecord, is_name
from coord.remote.engine import Remote
from coord.remote.member_selector import MemberSelector
from coord.runtime.member_config import (
    ALONE,
    check_expect,
    check_exposure,
    check_members,
    check_seeds,
    sort_peers,
    warn_of_even,
    warn_of_place,
)
from coord.runtime.shared import Opened
from coord.security.keys import Keys, check_keys
from coord.security.permissions import Rights
from coord.storage.base import Storage
from coord.storage.directory import DataDirectory, boot_id, directory_lost, open_directory
from coord.storage.disk import DiskStorage
from coord.storage.files import OsFiles
from coord.storage.lives import LifeLock, begin_member
from coord.storage.volatile import VolatileStorage
from coord.system import forgotten, forks, shutdown
from coord.system.clock import clock
from coord.system.green_threads import instead_of_threads
from coord.system.paths import expand_path
from coord.system.processes import Deaths, this_process
from coord.transports.address import Address, parse_peer
from coord.transports.base import Transport
from coord.transports.dialer import Dialer
from coord.transports.zeromq import ZeroMQTransport
from coord.wire.client_messages import CLIENT_NAME_BYTES_MAX, owner_of
from coord.wire.frame import Identity, fingerprint, sender_name
