"""`coord completion`: prints a shell completion script for the `coord` command.

The script is generated from the argument parsers, so this module hard-codes no command or option names.
"""

import argparse
import shlex
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from coord._backends.control.errors import OK
from coord.cli.parser import actions_of
from coord.cli.subparsers import Subparsers

_DESCRIPTION = """\
Print a script that completes commands, options and file names in your shell. Add this line to ~/.bashrc:

  eval "$(coord completion bash)"

or in ~/.zshrc, after compinit:

  eval "$(coord completion zsh)\""""


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "completion",
        help="print a completion script for bash or zsh",
        description=_DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("shell", choices=_SCRIPTS)
    parser.set_defaults(func=completion)


def completion(args: argparse.Namespace) -> int:
    parser = args.parser
    print(_TABLE.format(groups="|".join(_groups(parser)), cases=_cases(parser)) + _SCRIPTS[args.shell])
    return OK


class Next(NamedTuple):
    """The completions for one position on the command line."""

    #: Each word with its help text.
    words: Mapping[str, str]
    #: Names to complete as well: "f" for files, "d" for directories, "c" for programs.
    names: str = ""


#: Which names to complete for an argument, by its metavar.
_NAMES = {"FILE": "f", "DIR": "d"}
_PROGRAM = "COMMAND"


def places(parser: argparse.ArgumentParser, place: str = "") -> Iterator[tuple[str, Next]]:
    """Yield each position on the command line with its completions.

    The positions are: after a command (`lock run`), after an option that takes a value (`lock run --timeout`), an
    option name (`lock run -`), and the program to run (`lock run --`).
    """
    options, words, names = {}, {}, ""
    for action in actions_of(parser):
        about = (action.help or "") % {**vars(action), "prog": "coord"}
        choices = dict.fromkeys(map(str, action.choices or ()), "")
        if action.nargs == argparse.PARSER:
            words.update(_command_help(action))
            for name, command in _commands(parser).items():
                yield from places(command, f"{place} {name}".lstrip())
        elif action.option_strings:
            for option in action.option_strings:
                options[option] = about
                if action.nargs != 0:
                    yield f"{place} {option}", Next(choices, _NAMES.get(str(action.metavar), ""))
        elif action.metavar == _PROGRAM:
            yield f"{place} --", Next({}, "c")
        else:
            words.update(choices)
            names = names or _NAMES.get(str(action.metavar), "")
    if words or names:
        yield place, Next(words, names)
    yield f"{place} -", Next(options)


def _groups(parser: argparse.ArgumentParser) -> list[str]:
    """Return the commands that have subcommands."""
    return [name for name, command in _commands(parser).items() if _commands(command)]


def _commands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    """Return the parsers of the subcommands by name."""
    choices: Any = next((action.choices for action in actions_of(parser) if action.nargs == argparse.PARSER), {})
    return dict(choices)


def _command_help(subparsers: Any) -> dict[str, str]:
    """Return the help text of each subcommand. argparse exposes it only as part of a formatted page."""
    if not hasattr(subparsers, "_choices_actions"):
        return dict.fromkeys(subparsers.choices, "")
    return {each.dest: each.help or "" for each in subparsers._choices_actions}


def _cases(parser: argparse.ArgumentParser) -> str:
    """Return the branches of the script's `case` statement. Positions with the same completions share a branch."""
    arms: dict[str, list[str]] = {}
    for place, (words, names) in places(parser):
        listed = " ".join(shlex.quote(f"{word}:{about}" if about else word) for word, about in words.items())
        arms.setdefault(f"follow=({listed}) names={names}", []).append(shlex.quote(place))
    return "\n".join(f"    {'|'.join(at)}) {follows} ;;" for follows, at in arms.items())


#: Shared by both shells. The functions set the variables `follow` and `names` of their caller.
_TABLE = """\
_coord_next() {{
    case $1 in
{cases}
    *) return 1 ;;
    esac
}}

# Arguments: the word being completed, the previous word, and all words between `coord` and the current word.
_coord_complete() {{
    local current=$1 before=$2
    shift 2
    local place=$1
    case $place in {groups}) place="$1${{2:+ $2}}" ;; esac
    case " $* " in
    *" -- ") _coord_next "$place --"; return ;;
    *" -- "*) names=f; return ;;
    esac
    case $before in -*) _coord_next "$place $before" && return ;; esac
    case $current in -*) ;; *) _coord_next "$place" && return ;; esac
    _coord_next "$place -"
}}
"""

_SCRIPTS = {
    "bash": """
_coord() {
    local current=${COMP_WORDS[COMP_CWORD]} before=${COMP_WORDS[COMP_CWORD - 1]} names= word
    local -a follow=()
    # Readline treats the "=" in --output=json as a separate word.
    [[ $current == "=" ]] && current=
    [[ $before == "=" ]] && before=${COMP_WORDS[COMP_CWORD - 2]}
    _coord_complete "$current" "$before" "${COMP_WORDS[@]:1:COMP_CWORD - 1}"
    COMPREPLY=()
    while IFS= read -r word; do
        COMPREPLY+=("$word")
    done < <(compgen ${names:+-$names} -W "${follow[*]%%:*}" -- "$current")
    [[ $names == [fd] ]] && compopt -o filenames 2>/dev/null
    return 0
}
complete -F _coord coord""",
    "zsh": """
_coord() {
    local current=$PREFIX before=$words[CURRENT-1] names=
    local -a follow=()
    if [[ $current == --*=* ]]; then
        before=${current%%=*} current=
        compset -P '*='
    fi
    _coord_complete "$current" "$before" "${(@)words[2,CURRENT-1]}"
    case $names in
    f) _files ;;
    d) _files -/ ;;
    c) _command_names -e ;;
    *) _describe coord follow ;;
    esac
}
compdef _coord coord""",
}
