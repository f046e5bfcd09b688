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


DIFFERENCES: dict[str, Difference] = {
    "correct_function_of_two_jobs": Difference(
        "The warning about the order of decorators was false.", {"warnings": []}
    ),
    "locked_above_hook": Difference(
        "The hook ran without its lock.",
        {"exit_code": 1, "output": ["exiting"], "traceback": True, "warnings": []},
        "above a route, task, schedule or hook raises `TypeError`",
    ),
    "name_template": Difference(
        "All calls shared one name.",
        {"exit_code": 1, "output": ["exiting"], "traceback": True, "warnings": []},
        "A name template such as",
    ),
    "update_in_place": Difference(
        "The update replaced the list by None.",
        {"exit_code": 1, "output": ["['main']", "exiting"], "traceback": True, "warnings": []},
        "`update` raises `TypeError` if its function changes a list or dict in place",
    ),
}
