"""The kinds, scopes and severities of problems. They appear in JSON and in metrics, so they must not be renamed."""

from __future__ import annotations

from typing import NamedTuple

#: Scopes: whose state a problem describes.
PROCESS = "process"
HOST = "host"
GROUP = "group"

#: No write succeeds within the problem's scope.
CRITICAL = "critical"
#: Something has failed, and needs attention.
WARNING = "warning"
#: The state is deliberate, or usually needs no action.
NOTICE = "notice"

#: The kinds that concern the members and the quorum.
MEMBER_KINDS = "quorum", "refused", "disk", "member down", "member behind", "unknown"
#: Causes come before their symptoms.
KINDS = (
    "unreachable",
    *MEMBER_KINDS,
    "moved",
    "stale",
    "delayed",
    "failing",
    "unserved",
    "no candidate",
    "overdue",
    "lock wait",
    "paused",
)


class Problem(NamedTuple):
    kind: str
    #: The group, member, job, election or lock that has the problem.
    name: str
    #: One or more sentences that describe the state.
    text: str
    #: One or more sentences.
    remedy: str
    severity: str = WARNING
    scope: str = GROUP

    def __str__(self) -> str:
        return f"{self.kind}: {self.name}: {self.advice}"

    @property
    def advice(self) -> str:
        """The text, followed by the remedy. The text may end with an application's message, without a full stop."""
        separator = " " if self.text.endswith((".", "!", "?")) else ". "
        return self.text + separator + self.remedy if self.remedy else self.text
