"""The intended differences from the previous release. Empty this list when you record a new release.

An entry may turn a crash, a hang or a needless wait into success, keep a promise that the manual already makes, add a
warning about a real fault, or remove a false warning. Any other difference breaks a program. It is allowed only if
users gain from it, and if the changelog has its upgrade step.
"""

from typing import Any, NamedTuple


class Difference(NamedTuple):
    reason: str
    #: The new value of each field of `Behaviour` that differs from the record.
    fields: dict[str, Any]
    #: For a break: words from its entry under "Check before you upgrade", in the changelog's first section.
    upgrade_step: str = ""


DIFFERENCES: dict[str, Difference] = {}
