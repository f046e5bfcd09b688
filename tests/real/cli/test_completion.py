"""Tests for `coord completion`, which press Tab in real shells."""

import shutil
from pathlib import Path

import pytest

from real.cli.terminal import StartTerminal
from support.command_line import output

PROMPT = "ready> "
#: For each shell: the command that starts it without the user's settings, and the first line to enter.
SHELLS = {
    "bash": (("bash", "--noprofile", "--norc", "-i"), "true"),
    "zsh": (("zsh", "-f", "-i"), "autoload -U compinit && compinit -u -D"),
}
#: The typed keys, where `~` stands for Tab, and the arguments that the command then receives.
LINES = {
    "stat~": ["status"],
    "hist~-o js~": ["history", "-o", "json"],
    "lock ru~jobs --no-w~-- ech~x": ["lock", "run", "jobs", "--no-wait", "--", "echo", "x"],
    "watch --output=j~": ["watch", "--output=json"],
    "bench re~--max~1": ["bench", "read", "--max-p99", "1"],
    "completion z~": ["completion", "zsh"],
    "ls -d data-d~": ["ls", "-d", "data-directory"],
    "snapshot inspect data-f~": ["snapshot", "inspect", "data-file"],
    # These arguments have no completions, so they stay unchanged.
    "put stat~": ["put", "stat"],
    "get k --timeout js~": ["get", "k", "--timeout", "js"],
}


@pytest.mark.parametrize("shell", SHELLS)
def test_the_words_of_a_line_are_completed(shell: str, tmp_path: Path, terminal: StartTerminal) -> None:
    program, first = SHELLS[shell]
    if shutil.which(program[0]) is None:
        pytest.skip(f"{shell} is not installed")
    (tmp_path / "data-directory").mkdir()
    (tmp_path / "data-file").touch()
    (tmp_path / "script").write_text(output("completion", shell))
    prompts = 0
    screen = terminal(program=program, TERM="dumb", PS1=PROMPT, HOME=str(tmp_path))

    def enter(line: str) -> None:
        nonlocal prompts
        prompts += 1
        screen.wait_until(lambda shown: shown.count(PROMPT) >= prompts)
        screen.press(f"{line}\n")

    # Some shells keep the trailing "/" of a completed directory, so the function removes it.
    enter(f"cd {tmp_path}; {first}; . ./script; coord() {{ printf '%s\\n' \"${{@%/}}\" '' >> run; }}")
    for line in LINES:
        enter(f"coord {line}".replace("~", "\t"))
    enter("exit")
    screen.wait()
    ran = (tmp_path / "run").read_text().removesuffix("\n\n").split("\n\n")
    assert dict(zip(LINES, (words.split("\n") for words in ran), strict=True)) == LINES
