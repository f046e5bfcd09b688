"""Collects the ground truth from the workers' calls, and the answers that each tool gives meanwhile."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

from support.waiting import MAX_WAIT

#: "write" overwrites a key, and "grow" adds one.
CALLS = "write", "grow", "lock", "job"
#: The truth includes the calls of this many seconds before the tools are asked.
WINDOW = 3.0


@dataclass
class Truth:
    """The calls that always succeeded on a host, and those that never did. "lead" is the leader's work."""

    works: set[str]
    fails: set[str]
    runs_hook: bool


@dataclass
class Answer:
    """One tool's answer on one host."""

    text: str = ""
    #: As in the JSON of `coord status`.
    problems: list[dict] = field(default_factory=list)
    unchecked: list[dict] = field(default_factory=list)
    #: The exit code or the HTTP status.
    code: int = 0
    tolerance: int | None = None


def truth_of(group, host, since):
    outcomes = {call: set() for call in (*CALLS, "lead")}
    for worker in group.workers[host]:
        journal = group.path(host, f"{worker.pid}.calls")
        for line in journal.read_text().split("\n")[:-1] if journal.exists() else ():
            at, call, succeeded = line.split()
            if float(at) >= since:
                outcomes[call].add(succeeded == "True")
    works = {call for call, seen in outcomes.items() if seen == {True}}
    fails = {call for call, seen in outcomes.items() if True not in seen}
    return Truth(works, fails, runs_hook=bool(outcomes["lead"]))


def truths(group, since):
    return {host: truth_of(group, host, since) for host in group.workers}


def observe(group):
    """Return the truth by host, and the answers by host and tool."""
    since = time.monotonic() - WINDOW
    with ThreadPoolExecutor(len(group.workers)) as pool:
        answers = dict(zip(group.workers, pool.map(partial(_ask, group), group.workers), strict=True))
    return truths(group, since), answers


def survives_without(group, host):
    """Kill `host`, and return whether another host can write afterwards."""
    group.stop(host)
    since = time.monotonic() + WINDOW
    while time.monotonic() < since + MAX_WAIT:
        if any("write" not in truth.fails for truth in truths(group, since).values()):
            return True
        time.sleep(0.2)
    return False


def _ask(group, host):
    # The commands run concurrently, because each may wait for a timeout.
    with ThreadPoolExecutor(3) as pool:
        start = partial(pool.submit, group.command, host)
        status = start("status", "-o", "json")
        doctor = start("doctor", "--seconds", "0.1", "-o", "json")
        is_member = group.has_members and host not in group.spares
        ok_to_stop = is_member and start("member", "ok-to-stop", group.member_name(host))
    done = status.result()
    answers = {
        "status": _from_report(done.returncode, done.stdout, done.stderr),
        "page": _from_report(*group.get(host, "report.json")),
        "metric": _from_metrics(*group.get(host, "metrics")),
        "doctor": _from_doctor(doctor.result()),
        "log": _from_log(group.path(host, "log").read_text()),
    }
    for tool, path in ("/elected", "elected/leader"), ("/readyz", "readyz"):
        code, text = group.get(host, path)
        answers[tool] = Answer(text, code=code)
    if ok_to_stop:
        done = ok_to_stop.result()
        answers["ok-to-stop"] = Answer(done.stdout + done.stderr, code=done.returncode)
    return answers


def _from_report(code, body, errors=""):
    report = json.loads(body or "{}")
    problems = report.get("problems", [])
    lines = ["{kind}: {name}: {text} {remedy} ({severity}, {scope})".format(**problem) for problem in problems]
    text = "\n".join([*lines, errors])
    return Answer(text, problems, report.get("unchecked", []), code, report.get("failure_tolerance"))


def _from_metrics(code, body):
    kinds = re.findall(r'^coord_problem\{.*kind="(.*?)".*\} [1-9]', body, re.MULTILINE)
    return Answer("\n".join(f"{kind}:" for kind in kinds), code=code)


def _is_diagnosis(finding):
    # A part that was not checked does not count.
    return finding["mark"] not in ("ok", "skipped") and finding["check"] != "coverage"


def _from_doctor(done):
    findings = json.loads(done.stdout or "{}").get("findings", [])
    lines = [f"{one['found']} {one['fix']}" for one in findings if _is_diagnosis(one)]
    unchecked = [{"what": one["found"]} for one in findings if "not checked:" in one["found"]]
    return Answer("\n".join([*lines, done.stderr]), unchecked=unchecked, code=done.returncode)


def _from_log(log):
    """Return coord's warnings, without the problems that have cleared."""
    lines = []
    for line in re.findall(r"^\w+:coord.*", log, re.MULTILINE):
        if cleared := re.search(r"problem cleared: (.*)\.$", line):
            lines = [earlier for earlier in lines if f"problem: {cleared[1]}:" not in earlier]
        else:
            lines.append(line)
    return Answer("\n".join(dict.fromkeys(lines)))
