"""Compares two descriptions of the API. New names, flags and optional parameters are compatible."""


def broken(old, new):
    """Yield a line for each change that would break a program."""
    for module, things in old["modules"].items():
        if module not in new["modules"]:
            yield f"module {module} is gone"
            continue
        for name, was in things.items():
            now = new["modules"][module].get(name)
            where = f"{module}.{name}"
            if now is None:
                yield f"{where} is gone"
            elif "class" in was and "class" in now:
                for attribute, before in was["class"].items():
                    if attribute not in now["class"]:
                        yield f"{where}.{attribute} is gone"
                    else:
                        yield from broken_calls(f"{where}.{attribute}", before, now["class"][attribute])
            elif "function" in was:
                yield from broken_calls(
                    where, was["function"], now.get("function") or (now.get("class") or {}).get("__init__")
                )
    for command, flags in old["commands"].items():
        now = new["commands"].get(command)
        if now is None:
            yield f"command {command!r} is gone"
        else:
            yield from (f"{command!r} no longer takes {flag}" for flag in flags or () if flag not in now)
    for kind, names in old["names"].items():
        yield from (f"{kind} {name} is gone" for name in names if name not in new["names"].get(kind, ()))


def broken_calls(where, before, now):
    """Yield a line for each change of the parameters that would break a call."""
    if not isinstance(before, list) or not isinstance(now, list):
        return
    kinds = {kind for _, kind, _ in now}
    may_omit = {name: optional or kind.startswith("VAR") for name, kind, optional in now}
    positional = [name for name, kind, _ in now if kind.startswith("POSITIONAL")]
    for place, (name, kind, optional) in enumerate(before):
        if name not in may_omit:
            if (kind == "KEYWORD_ONLY" and "VAR_KEYWORD" in kinds) or kind.startswith("VAR"):
                continue
            yield f"{where}: parameter {name} is gone"
        elif (
            kind.startswith("POSITIONAL")
            and (positional[place : place + 1] != [name])
            and "VAR_POSITIONAL" not in kinds
        ):
            yield f"{where}: parameter {name} is no longer at position {place + 1}"
        elif optional and not may_omit[name]:
            yield f"{where}: parameter {name} no longer has a default"
    known = {name for name, _, _ in before}
    for name, kind, optional in now:
        if name not in known and not optional and not kind.startswith("VAR"):
            yield f"{where}: new parameter {name} has no default"
