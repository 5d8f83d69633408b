"""Decides which of the caller's environment variables travel, and which may be secrets."""

import ctypes
import itertools
import os
import pickle
import re
import sys
from collections.abc import Iterable, Mapping
from functools import lru_cache

from meshd.apps.executor.library_patches import script_code
from meshd.apps.executor.worker.environment import EnvironmentRules
from meshd.apps.executor.worker.frames import INDEX_VARIABLE, NODE_VARIABLE
from meshd.base.telemetry import telemetry_environment

SECRET_LENGTH_MIN = 6
"""Length from which the value of an environment variable is recognized inside a module's value."""

SOURCES_MAX = 4_096
"""Maximum number of modules for which the results of a search of the source are cached."""

_NOT_THE_SCRIPTS = (
    *("MESHD_", "KMP_", "PYTEST_", "PYDEVD_", "LC_CTYPE", "__CF_", "PYTHONHASHSEED"),
    *("CLICOLOR", "FORCE_COLOR", "GIT_PAGER", "MPLBACKEND", "XDG_"),
)
"""The starts of the names of variables that Python, meshd, OpenMP, pytest and Jupyter set."""

_OF_THE_TERMINAL = frozenset({"TZ", "TERM", "PAGER", "LINES", "COLUMNS"})
"""Further variables without which a function is not expected to compute anything else."""

_OF_THE_MACHINE = re.compile(
    r"PATH|HOME|TMPDIR|LANG|TZ|USER|LOGNAME|HOSTNAME|SHELL|(OLD)?PWD|_|VIRTUAL_ENV.*"
    r"|(LC|LD|DYLD|XDG|CONDA|CUDA)_.*|PYTHON.*"
)
"""The names of the variables that describe the caller's machine, and are no secrets."""

_SECRET_NAME = re.compile("KEY|TOKEN|SECRET|PASS|CREDENTIAL", re.IGNORECASE)
"""A word in the name of a variable that suggests a secret."""

_SWITCH = re.compile(r"-?[0-9.,]{0,5}|true|false|yes|no|on|off", re.IGNORECASE)
"""The values of environment variables that are too plain to be secrets."""

_TOP_LEVEL_ASSIGNMENT = re.compile(
    rb"^(?:if .*\n\s+)?(?:os\.)?environ(?:\.setdefault\(|\[).(\w+)", re.MULTILINE
)
"""A statement with which a module's import sets an environment variable, as it does on a worker."""


def is_inheritable(name: str) -> bool:
    """Return whether an environment variable may be one of the user's own settings."""
    return name not in _OF_THE_TERMINAL and not name.startswith(_NOT_THE_SCRIPTS)


class CallerEnvironment:
    """The caller's environment variables, as one executor or job treats them.

    Args:
        given: The variables that the user has passed in `env`.
        defaults: The other variables of a worker.
    """

    def __init__(self, given: Mapping[str, str], defaults: Mapping[str, str]) -> None:
        self._given = given
        self._defaults = defaults
        self._secrets: dict[str, bytes] = {}
        self.rules = EnvironmentRules()
        """The result of the latest call of `survey`."""

    def survey(self, sources: Iterable[bytes]) -> tuple[object, ...]:
        """Sort the variables that the script or its modules name, and return the fields of `rules`.

        The other variables are mostly those of libraries and of the shell.
        """
        words = {c for code in script_code() for c in code.co_consts if isinstance(c, str)}
        assigned = _assigned_variables()
        surveys = [_words_of(source) for source in sources]
        repeated = assigned & {name for _, names in surveys for name in names}
        words.update(*(quoted - repeated for quoted, _ in surveys))
        named = sorted(words & self._unsent() - self._defaults.keys())
        switches = {name: os.environ[name] for name in named if _SWITCH.fullmatch(os.environ[name])}
        withheld = [name for name in named if name not in switches]
        own = {**self._defaults, **self._given}
        self.rules = EnvironmentRules(
            switches,
            [name for name in withheld if name in assigned],
            [name for name in withheld if name not in assigned and name not in ("PATH", "HOME")],
            [*sorted(own), INDEX_VARIABLE, NODE_VARIABLE],
        )
        self._secrets |= self._find_secrets({*withheld, *assigned, *self._given})
        return tuple(self.rules)

    def _unsent(self) -> set[str]:
        """Return the user's variables that a worker does not have already."""
        ours = {**telemetry_environment(), **self._defaults}
        names = filter(is_inheritable, os.environ.keys() - self._given.keys())
        return {name for name in names if os.environ.get(name) != ours.get(name)}

    def left_behind(self) -> set[str]:
        """Return the variables that the script has set, and which do not reach a worker."""
        return self._unsent() & _assigned_variables() - self.rules.switches.keys()

    def has_set_zone(self) -> bool:
        """Return whether the script has set `TZ`, and `env` does not."""
        return "TZ" in _assigned_variables() and "TZ" not in self._given

    def secret_in(self, data: bytes) -> str:
        """Return a variable that may be a secret and whose value occurs in a pickle, or ""."""
        return next((name for name, text in self._secrets.items() if text in data), "")

    def _find_secrets(self, named: set[str]) -> dict[str, bytes]:
        """Return the bytes by which a pickle reveals each variable that may be a secret.

        The value counts anywhere if the variable is among `named`, or if its name suggests a
        secret. Any other counts as a whole string.
        """
        secrets = {}
        for name, text in sorted(os.environ.items()):
            is_plain = len(text) < SECRET_LENGTH_MIN or _SWITCH.fullmatch(text)
            is_public = _OF_THE_MACHINE.fullmatch(name) or not is_inheritable(name)
            if not (is_plain or is_public or text in sys.modules or self._given.get(name) == text):
                is_likely = name in named or _SECRET_NAME.search(name)
                # Protocol 4 frames a string with 11 bytes before it, and ends it with two opcodes.
                secrets[name] = os.fsencode(text) if is_likely else pickle.dumps(text, 4)[11:-2]
        return secrets

    def for_fresh_import(self) -> dict[str, str]:
        """Return the variables whose effects on a module are not the caller's changes."""
        rules = self.rules
        known = {*rules.switches, *rules.assigned, *rules.inherited, *rules.given}
        return {
            name: text
            for name, text in os.environ.items()
            if name in known or _OF_THE_MACHINE.fullmatch(name)
        } | telemetry_environment()


@lru_cache(SOURCES_MAX)
def _words_of(source: bytes) -> tuple[frozenset[str], frozenset[str]]:
    """Return the words in quotes in a module, and the environment variables that it sets."""
    quoted = re.findall(rb"[\"'](\w+)(?=[\"'])", source)
    assigned = _TOP_LEVEL_ASSIGNMENT.findall(source) if b"environ" in source else []
    return frozenset(map(bytes.decode, quoted)), frozenset(map(bytes.decode, assigned))


def _assigned_variables() -> set[str]:
    """Return the names of the environment variables that were set since this process started.

    On Linux, the first environment lies on the stack above `argv[0]`, and setenv(3) allocates below
    it, which needs no /proc. Other systems report the first environment through sysctl(3).
    """
    try:
        libc = ctypes.CDLL(None)
        first = ctypes.c_size_t.in_dll(libc, "program_invocation_name").value
        entries = ctypes.POINTER(ctypes.c_size_t).in_dll(libc, "environ")
    except OSError, ValueError:
        import psutil

        inherited = psutil.Process().environ()
        return {name for name, value in os.environ.items() if inherited.get(name, "") != value}
    addresses = itertools.takewhile(bool, (entries[index] for index in itertools.count()))
    texts = [ctypes.string_at(address) for address in addresses if address < first]
    return {os.fsdecode(text.partition(b"=")[0]) for text in texts} & os.environ.keys()
