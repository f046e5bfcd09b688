"""Decides what a loss means for each kind of work, once the application has seen it.

coord cannot tell whether code has finished or has given up. It knows only whether the code could have known of a loss.
tests/real/locks/test_seen_losses.py has the same rules as a table of calls.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto


class Seen(Enum):
    """A way in which the application may have learned of a loss."""

    # These values are recorded for the run of a job, by all calls in its context.

    #: The function has seen that a lock, leadership or session is not valid, or has registered a hook for losses.
    LOSS = auto()
    #: `LOSS` was recorded during a stop, which ends leaderships and shards before it waits for runs.
    LOSS_AT_STOP = auto()
    #: The function has a hold, an event or a callback, through which it may learn of a loss without coord's knowledge.
    WATCHER = auto()

    # These values are recorded for a hold, by all threads.

    #: The application has seen that the hold has ended, or that the coordinator is stopping.
    END = auto()
    #: The function's own thread has seen that it must stop. Other threads do not count, as coord's threads check too.
    END_ON_OWN_THREAD = auto()
    #: The application has found `stopping` set.
    STOPPING = auto()
    #: An `on_lost` callback was dispatched. It can pass the loss on to any thread.
    CALLBACK = auto()
    #: The application has assigned its own event to `lost` or `stopping`, and coord cannot observe that event.
    ASSIGNED_EVENT = auto()


type SeenSet = frozenset[Seen]


@dataclass(frozen=True)
class Kind:
    """The rules of one kind of work. A rule that is a set applies once any of its values has been recorded."""

    #: The work may have returned early, so it raises LockLost if it ends during a stop.
    voids_result_at_stop: SeenSet = frozenset()
    #: The work may have returned early, so it raises LockLost if the lease was ever invalid while it ran.
    voids_result_after_outage: SeenSet = frozenset()
    #: The work does not get a new hold in place of a lost one.
    prevents_resumption: SeenSet = frozenset()
    #: An overdue hold is lost when the work ends, even if its lease has recovered.
    loses_hold: SeenSet = frozenset()
    #: The work is cleaning up, so `shortens_calls` no longer applies.
    starts_cleanup: SeenSet = frozenset()
    #: After the loss of its own hold, the work's blocked calls end early, so that it can check `stopping`.
    shortens_calls: bool = False
    #: After the loss of its own hold, the work cannot acquire a lock. Other work may need a lock for its cleanup.
    rejects_locks: bool = False
    #: A caller waits for the result, so only a loss ends the work's iteration over a watch, and `stopping` does not.
    may_finish: bool = False


JOB = Kind(
    voids_result_at_stop=frozenset({Seen.LOSS_AT_STOP}),
    voids_result_after_outage=frozenset({Seen.LOSS}),
    prevents_resumption=frozenset({Seen.LOSS, Seen.WATCHER}),
    rejects_locks=True,
)
#: A leader or shard function. `coord._features.elections.endings` decides about its result, whatever it has seen.
LEADER = Kind(starts_cleanup=frozenset({Seen.END_ON_OWN_THREAD, Seen.CALLBACK}), shortens_calls=True)
#: A call of a `leader_only` function.
LEADER_CALL = replace(LEADER, may_finish=True)
#: The code between the acquisition and the release of a lock. A stop keeps the lock for it, but any other loss voids
#: its result, whatever it has seen.
BLOCK = Kind(
    voids_result_at_stop=frozenset({Seen.END, Seen.STOPPING, Seen.CALLBACK, Seen.ASSIGNED_EVENT}),
    loses_hold=frozenset({Seen.STOPPING}),
)
