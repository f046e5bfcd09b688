"""The public form of a problem, which `Health.problems` returns."""

from dataclasses import dataclass

from coord._text.strings import with_advice


@dataclass(slots=True, frozen=True)
class Problem:
    """Something in the group that needs attention, as listed by `health().problems()` and `coord status`.

    `str(problem)` is one line with the kind, the name, the text and the remedy, as in the log.
    """

    #: One of the kinds in docs/operations/troubleshooting.md, such as "failing" or "member down".
    kind: str
    #: The job, election, lock, member or group that has the problem.
    name: str
    #: A description of the state. It can contain the application's error messages.
    text: str
    #: What to do about the problem. It can be empty.
    remedy: str
    #: "critical" if no write succeeds within `scope`, "notice" if usually no action is needed, and otherwise "warning".
    severity: str
    #: Whose state the problem describes: "process", "host" or "group".
    scope: str

    def __str__(self) -> str:
        return " ".join(f"{self.kind}: {self.name}: {with_advice(self.text, self.remedy)}".splitlines())
