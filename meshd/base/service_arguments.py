"""Reads a service's interval, and checks that requests reach its program unchanged as arguments."""

import re
from collections.abc import Sequence

from meshd.base.units import parse_seconds
from protocols.bounds import TEXT_MAX
from protocols.errors import InputError
from protocols.service import NEVER_S

_SHELLS = ("sh", "ash", "bash", "dash", "ksh", "mksh", "zsh")
"""The shells that take the first argument after the script of `-c` as `$0`."""

_SCRIPT_OPTIONS = {
    "node": r"-pe|-[ep]|--eval|--print",
    "nodejs": r"-pe|-[ep]|--eval|--print",
    "perl": r"-[0-9alnpstTwWX]*[eE]",
    "php": r"-r",
    "ruby": r"-[0-9alnpsw]*e",
}
"""The pattern of the option for an inline script, by interpreter that reads options after it."""

_VALUE_OPTIONS = ("-I", "-d", "-r", "--import", "--input-type", "--require")
"""The common options of those interpreters whose value is the next word."""


def parse_interval(text: str) -> float:
    """Parse the interval between a service's turns, a duration or `never`, into seconds."""
    return float(NEVER_S) if text == "never" else parse_seconds(text)


def check_request_text(text: str) -> None:
    """Raise "bad-request" if a text is too long for a request, or cannot be an argument."""
    if len(text) > TEXT_MAX:
        raise InputError(
            "bad-request",
            f"a request's text must have at most {TEXT_MAX:,} characters, but this one has "
            f"{len(text):,}; split it into several requests",
        )
    if "\0" in text:
        message = "a request becomes an argument, so it cannot contain a NUL character"
        raise InputError("bad-request", f"{message}; encode binary data as Base64")


def check_command(command: Sequence[str]) -> None:
    """Raise "bad-service" if a well-known interpreter would keep a request from its script.

    The interpreter may follow a wrapper such as `env`, and its name may end in a version.
    """
    for index, word in enumerate(command):
        name = word.rpartition("/")[2].rstrip("0123456789.")
        arguments = command[index + 1 :]
        if name in _SHELLS and _lacks_script_name(arguments):
            raise InputError(
                "bad-service",
                f'{name} -c takes the first request of each turn as $0, so "$@" lacks it; '
                f"add a word for $0 after the script, as in: {name} -c SCRIPT {name}",
            )
        if name in _SCRIPT_OPTIONS and _reads_more_options(arguments, _SCRIPT_OPTIONS[name]):
            raise InputError(
                "bad-service",
                f"{name} takes a request such as -v as an option of its own, which can replace "
                "the state or run the caller's code; end the command with --",
            )


def _lacks_script_name(arguments: Sequence[str]) -> bool:
    """Return whether a shell's arguments end with the script of `-c`."""
    has_script = False
    words = iter(arguments)
    for word in words:
        if not word.startswith(("-", "+")):
            return has_script and next(words, None) is None
        if not word.startswith("--"):
            has_script = has_script or "c" in word
            if "o" in word.lower():  # The next word is its value, as in `-o pipefail`.
                next(words, None)
    return False


def _reads_more_options(arguments: Sequence[str], script_option: str) -> bool:
    """Return whether an interpreter has an inline script, and nothing that ends its options."""
    has_script = False
    needs_value = False
    for word in arguments:
        if option := re.match(script_option, word):
            has_script = True
            needs_value = option.group() == word
        elif needs_value:
            needs_value = False
        elif word == "--" or not word.startswith("-"):
            return False
        else:
            needs_value = word in _VALUE_OPTIONS
    return has_script
