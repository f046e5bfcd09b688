"""Compares the diagnostic tools' answers with the outcomes of the workers' calls (the ground truth).

No rule here depends on a particular fault.
"""

import re

REPORTED = "reported"
HARMLESS = "harmless"
UNCHECKED = "declared as not checked"
SILENT = "silent"
FALSE = "false"


def judge(group, fault, truths, answers):
    """Return the verdict, which is that of the worst tool, and its reasons."""
    errors = [
        f"{tool} on {host} {error}"
        for host in answers
        for tool, answer in answers[host].items()
        for rule in (_severity, _outage, _blame, _usage, _remedy, _routing, _readiness)
        for error in rule(group, truths, host, tool, answer)
    ]
    if errors:
        return FALSE, errors
    if not fault.sign:
        failing = [f"calls fail on {host}" for host, truth in truths.items() if truth.fails - {"lead"}]
        return (SILENT, failing) if failing else (HARMLESS, [])
    omissions = {SILENT: [], UNCHECKED: []}
    # Each host that cannot write must report the fault. Otherwise, any one host suffices.
    audiences = [[host] for host, truth in truths.items() if "write" in truth.fails] or [list(answers)]
    for tool in group.lists:
        for hosts in audiences:
            given = [answers[host][tool] for host in hosts]
            if not any(re.search(fault.sign, answer.text) for answer in given):
                is_declared = all(_declares(answer, fault.part) for answer in given)
                omissions[UNCHECKED if is_declared else SILENT].append(f"{tool} on {', '.join(hosts)}")
    return next(((verdict, tools) for verdict, tools in omissions.items() if tools), (REPORTED, []))


def approvals(answers, host):
    """Return the tools which claim that the group can commit without `host`."""
    if "ok-to-stop" not in answers[host]:
        return []
    found = [f"ok-to-stop on {host}"] if answers[host]["ok-to-stop"].code == 0 else []
    for other, tools in answers.items():
        if (tools["status"].tolerance or 0) > 0:
            found.append(f"the failure tolerance on {other}")
    return found


def _declares(answer, part):
    return bool(part) and any(part in entry["what"] for entry in answer.unchecked)


def _critical(answer):
    return [problem for problem in answer.problems if problem["severity"] == "critical"]


def _severity(group, truths, host, tool, answer):
    for problem in _critical(answer):
        scope = truths if problem["scope"] == "group" else [host]
        if any("write" in truths[one].works for one in scope):
            yield f"lists {problem['kind']!r} as critical, but writes succeed"


def _outage(group, truths, host, tool, answer):
    success = {"status": 0, "doctor": 0, "page": 200}
    if "write" in truths[host].fails and answer.code == success.get(tool) and not _critical(answer):
        yield "finds nothing critical, but no write succeeds"


def _claims(tool, answer):
    """Return the statements about the present. A log's other lines describe past events."""
    return "\n".join(re.findall("problem: .*", answer.text)) if tool == "log" else answer.text


def _blame(group, truths, host, tool, answer):
    text = _claims(tool, answer)
    lists = re.findall(r"(?:no response from|member (?:down|unstable):) (\w\b(?:, \w\b)*)", text)
    named = {name for names in lists for name in names.split(", ")}
    innocent = (named & truths.keys()) - group.damaged - group.cut
    # A logged text is never updated, and on a busy machine any member may have been unresponsive for a moment.
    if innocent and tool != "log":
        yield f"blames {', '.join(sorted(innocent))}, which run and are reachable"
    if re.search(r"secret or keys differ|same COORD_SECRET", text):
        yield "blames the secret, which is the same everywhere"
    if group.has_members and not group.cut and truths.keys() >= set(group.names):
        for line in re.findall(r"(?im)^.*(?:repair|check) the network.*", text):
            if not re.search("settings|COORD_|disk", line):
                yield "blames only the network, but all hosts run and are reachable"


def _usage(group, truths, host, tool, answer):
    # A read-only database is a ConfigurationError in every release, so its exit code must stay.
    names_read_only_store = group.store_refuses_writes and "is read-only" in answer.text
    if answer.code == 2 and host not in group.damaged and not names_read_only_store:
        yield "exits with a usage error, but the command and the host's settings are valid"


def _remedy(group, truths, host, tool, answer):
    if re.search(rf"[Rr]un `coord {tool}`(?! on (the|another|a) )", answer.text):
        yield "sends the user to the same command"


def _routing(group, truths, host, tool, answer):
    if tool != "/elected":
        return
    if answer.code == 200 and not truths[host].runs_hook:
        yield "is 200, but the host does not lead"
    if answer.code != 200 and truths[host].works >= {"lead", "write"}:
        yield f"is {answer.code}, but the host leads and writes"


def _readiness(group, truths, host, tool, answer):
    """Apply the documented rules: the probe follows the host's own member, only reads, and passes on a spare."""
    if tool != "/readyz":
        return
    may_pass = host in group.spares or group.store_refuses_writes
    if answer.code == 200 and "write" in truths[host].fails and not may_pass:
        yield "is 200, but the group is unusable"
    if answer.code != 200 and "write" in truths[host].works and host not in group.damaged | group.cut:
        yield f"is {answer.code}, but the host and its member work"
