"""The Raft roles and the allowed transitions between them.

::

    FOLLOWER ──timeout──▶ PRE_CANDIDATE ──majority would vote──▶ CANDIDATE ──majority voted──▶ LEADER
        ▲                      │                                     │                            │
        └──────────────────────┴── a leader, a newer term, or lost ──┴────────────────────────────┘

A sole voter passes through PRE_CANDIDATE immediately, and the target of a leadership transfer skips it. A member always
restarts as a follower (pitfall 6).
"""

FOLLOWER = "follower"
PRE_CANDIDATE = "pre-candidate"
CANDIDATE = "candidate"
LEADER = "leader"

ALLOWED = {
    FOLLOWER: {FOLLOWER, PRE_CANDIDATE, CANDIDATE},
    PRE_CANDIDATE: {FOLLOWER, PRE_CANDIDATE, CANDIDATE},
    CANDIDATE: {FOLLOWER, PRE_CANDIDATE, LEADER},
    LEADER: {FOLLOWER},
}
