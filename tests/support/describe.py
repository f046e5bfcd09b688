"""Formats the state of the Raft core for golden files and reports, in the notation of `coord.testing.describe`."""

from coord._consensus.raft.log import RaftLog
from coord._consensus.raft.messages import Send
from coord._consensus.raft.progress import PROBE, REPLICATE, Progress
from coord._consensus.raft.roles import LEADER
from coord._consensus.raft.state import RaftState
from coord.testing.describe import describe_batch, describe_message


def describe_log(log: RaftLog) -> str:
    """Describe the whole log, including the last durable index if some entries are not durable yet."""
    start = [] if log.base == 0 else [f"(from {log.base}/{'?' if log.base_term is None else log.base_term})"]
    batches = [describe_batch(batch) for batch in log.between(log.first_index, log.last_index)]
    pending = [] if log.persisted == log.last_index else [f"(durable to {log.persisted})"]
    return " ".join([*start, *batches, *pending]) or "empty"


def describe_progress(progress: Progress) -> str:
    """Describe the leader's view of one follower."""
    text = f"{progress.state} match {progress.match} next {progress.next}"
    if progress.state == PROBE and progress.paused:
        text += " paused"
    if progress.state == REPLICATE and progress.inflight:
        text += f" inflight {len(progress.inflight)}"
    return text + (" disk-slow" if progress.disk_slow else "")


def describe_core(core: RaftState) -> str:
    """Describe a member's name, role, leader and log position in one line."""
    text = f"{core.name} {core.role} term {core.term}"
    if core.role != LEADER and core.leader is not None:
        text += f" of {core.leader}"
    if core.vote:
        text += f" vote {core.vote}"
    text += f" commit {core.commit} last {core.log.last_index}/{core.log.last_term}"
    return text + (f" HALTED: {core.halted}" if core.halted else "")


def describe_send(sender: str, send: Send) -> str:
    return f"{sender} -> {send.to} {describe_message(send.message)}"
