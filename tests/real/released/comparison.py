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
            elif "class" in was:
                yield from broken_class(where, was, now)
            elif "function" in was:
                constructor = now.get("class", {}).get("__init__", "value")
                yield from broken_function(where, was["function"], now.get("function", constructor))
    for command, flags in old["commands"].items():
        now = new["commands"].get(command)
        if now is None:
            yield f"command {command!r} is gone"
        else:
            yield from (f"{command!r} no longer takes {flag}" for flag in flags or () if flag not in now)
    for kind, names in old["names"].items():
        yield from (f"{kind} {name} is gone" for name in names if name not in new["names"].get(kind, ()))


def broken_class(where, was, now):
    if "class" not in now:
        yield f"{where} is no longer a class"
        return
    yield from (f"{where} is no longer a subclass of {base}" for base in was["bases"] if base not in now["bases"])
    for name, before in was["class"].items():
        if name not in now["class"]:
            yield f"{where}.{name} is gone"
        else:
            yield from broken_function(f"{where}.{name}", before, now["class"][name])


def broken_function(where, before, now):
    """Compare two functions or members. An attribute or a property is described as "value"."""
    if "value" in (before, now):
        if before != now:
            yield f"{where} is {'no longer' if now == 'value' else 'now'} a function"
        return
    if before["async"] != now["async"]:
        yield f"{where} is {'now' if now['async'] else 'no longer'} async"
    if before["parameters"] is not None and now["parameters"] is not None:
        yield from broken_calls(where, before["parameters"], now["parameters"])


def broken_calls(where, before, now):
    """Yield a line for each change of the parameters that would break a call, or change its meaning."""
    kinds = {kind for _, kind, _ in now}
    defaults = {name: default for name, _, default in now}
    may_omit = {name: default or kind.startswith("VAR") for name, kind, default in now}
    positional = [name for name, kind, _ in now if kind.startswith("POSITIONAL")]
    for place, (name, kind, default) in enumerate(before):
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
        elif default and not may_omit[name]:
            yield f"{where}: parameter {name} no longer has a default"
        elif default and defaults[name] not in (None, default):
            yield f"{where}: the default of {name} is {defaults[name]} instead of {default}"
    known = {name for name, _, _ in before}
    for name, kind, default in now:
        if name not in known and not default and not kind.startswith("VAR"):
            yield f"{where}: new parameter {name} has no default"
