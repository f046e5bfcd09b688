"""The kinds, scopes and severities of problems. They appear in JSON and in metrics, so they must not be renamed."""

from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from coord._text.strings import with_advice

#: A report or a log has at most this many problems.
LISTED_MAX = 50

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
MEMBER_KINDS = "quorum", "refused", "disk", "member down", "member unstable", "member behind", "link", "unknown"
#: Causes come before their symptoms.
KINDS = (
    "unreachable",
    *MEMBER_KINDS,
    "writes",
    "clock",
    "moved",
    "stale",
    "delayed",
    "blocked loop",
    "failing",
    "unserved",
    "no candidate",
    "overdue",
    "lock wait",
    "mixed candidates",
    "failed keys",
    "paused",
)


#: The JSON has only a problem's name, so a problem that was read from it has an "unknown" subject.
type SubjectKind = Literal["group", "member", "job", "election", "shards", "lock", "unknown"]


@dataclass(frozen=True)
class Subject:
    """The thing that has a problem. A job and an election of the same name are different subjects."""

    kind: SubjectKind
    name: str
    #: The text that is shown in place of the name, if any.
    label: str = field(default="", compare=False)


class Problem(NamedTuple):
    kind: str
    subject: Subject
    #: One or more sentences that describe the state.
    text: str
    #: One or more sentences.
    remedy: str
    severity: str = WARNING
    scope: str = GROUP

    def __str__(self) -> str:
        return f"{self.kind}: {self.name}: {self.advice}"

    @property
    def name(self) -> str:
        """The subject, as the JSON and the log show it."""
        return self.subject.label or self.subject.name

    @property
    def advice(self) -> str:
        """The text, followed by the remedy."""
        return with_advice(self.text, self.remedy)
