"""Finds options of meshd that were probably meant for the program that a command runs."""

import re
import shlex
from collections.abc import Collection, Sequence

from meshd.host.adapters.terminal import print_warning
from protocols.errors import InputError


def check_stray_options(command: str, words: Sequence[str], with_value: Collection[str]) -> None:
    """Keep `meshd job run grep -i word` from running `grep word` in silence.

    Without "--", options after the program's name are taken as meshd's. Scripts may rely on that
    for -e and -f, so those only get a warning. `meshd run` usually has its options after the
    script, so there only -d and --timeout are refused, unless a "--" follows them.

    Args:
        with_value: The command's options that take a value, in all of their spellings.

    Raises:
        InputError: "usage" if an ambiguous option follows the program's name.
    """
    is_script = command == "meshd run" and "--" not in words
    if not is_script and command != "meshd job run":
        return
    program = ""
    rest = iter(words)
    for word in rest:
        if word == "--":
            return
        if re.sub(r"^-[id]+(?=.)", "-", word) in with_value:  # -ie is -i and -e.
            next(rest, None)
        if program:
            _check_option(word, program, is_script=is_script)
        elif not word.startswith("-"):
            program = word


def _check_option(word: str, program: str, *, is_script: bool) -> None:
    quoted = shlex.quote(program)
    line = f"meshd run {quoted} --" if is_script else f"meshd job run -- {quoted}"
    advice = f"to pass it to {program}, write: {line} ..."
    if word.startswith(("-id" if is_script else "-i", "-d", "--detach", "--timeout")):
        message = f"{word} after the program's name is ambiguous; for meshd, put it before the name"
        raise InputError("usage", f"{message}; {advice}")
    if not is_script and word.startswith(("-e", "-f", "--user", "--network")):
        print_warning(f"{word} is taken as an option of meshd; {advice}")
