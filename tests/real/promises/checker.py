"""Checks the promises to one kind of work. Each check reads only the journal, and yields its violations."""

from collections.abc import Iterable, Iterator

from real.promises.journal import NEVER, ROWS, History

#: The limit for a signal that races with another event. It is far below `session_grace`, but allows for a busy machine.
SOON_SECONDS = 5.0


def told_before_successor(history: History, kind: str) -> Iterator[str]:
    return _told(history, kind, allowance=0.0)


def told_soon_after_successor(history: History, kind: str) -> Iterator[str]:
    return _told(history, kind, SOON_SECONDS)


def told_soon_after_healing(history: History, kind: str) -> Iterator[str]:
    return _told(history, kind, allowance=0.0, excused_until=history.first("healed") + SOON_SECONDS)


def told_eventually(history: History, kind: str) -> Iterator[str]:
    return _told(history, kind, allowance=0.0, excused_until=history.entries[-1].at)


def _told(history: History, kind: str, allowance: float, excused_until: float = -NEVER) -> Iterator[str]:
    for run in history.runs(kind):
        successor = history.succeeded(run)
        if min(run.told, run.ended) > max(successor + allowance, excused_until):
            yield f"told on {run.host}: {_time(history, run.told)}, successor: {_time(history, successor)}"


def ended_before_successor(history: History, kind: str) -> Iterator[str]:
    for run in history.runs(kind):
        successor = history.succeeded(run)
        if run.ended > successor:
            yield f"ended on {run.host}: {_time(history, run.ended)}, successor: {_time(history, successor)}"


def done_means_complete(history: History, kind: str) -> Iterator[str]:
    done = history.first("done", kind)
    if done < _completed(history, kind):
        handled = max((sum(at <= done for at in run.rows) for run in history.runs(kind)), default=0)
        yield f"done after {handled} of {ROWS} rows"


def job_resumes(history: History, kind: str) -> Iterator[str]:
    if not has_resumed(history, kind, is_job=True):
        yield "never done"


def work_resumes(history: History, kind: str) -> Iterator[str]:
    if not has_resumed(history, kind, is_job=False):
        yield "no run handled the rows that arrived after the fault"


def undisturbed(history: History, kind: str) -> Iterator[str]:
    runs = history.runs(kind)
    if len(runs) != 1:
        yield f"ran {len(runs)} times"
    elif runs[0].told < NEVER:
        yield f"told needlessly: {_time(history, runs[0].told)}"


def unexpected_errors(history: History) -> set[str]:
    return {f"{entry.host}: {entry.detail}" for entry in history.entries if entry.event == "error"}


def has_resumed(history: History, kind: str, is_job: bool) -> bool:
    if is_job:
        return history.first("done", kind) < NEVER
    # An earlier run does not count, because it may have continued without its lock.
    return any(run.completed < NEVER for run in history.runs(kind)[-1:])


def timeline(history: History, kinds: Iterable[str]) -> str:
    """Return a table of each kind's first run, with times since the fault."""
    lines = [f"{'':22}{'told':>9}{'ended':>9}{'next run':>9}{'done':>9}  runs"]
    for kind in kinds:
        if runs := history.runs(kind):
            times = [runs[0].told, runs[0].ended, history.succeeded(runs[0]), history.first("done", kind)]
            columns = "".join(f"{_time(history, at):>9}" for at in times)
            lines.append(f"{kind:22}{columns}  {' '.join(run.host for run in runs)}")
    return "\n".join(lines)


def _completed(history: History, kind: str) -> float:
    return min((run.completed for run in history.runs(kind)), default=NEVER)


def _time(history: History, at: float) -> str:
    return "never" if at == NEVER else f"{at - history.first('fault'):.2f} s"
