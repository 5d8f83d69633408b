"""Chooses the files of a project that are sent with a program."""

from collections.abc import Callable, Iterable, Sequence
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from meshd.base.names import some_names
from meshd.host.jobfiles.named_files import collect_files, expand_wildcards
from protocols.errors import InputError
from protocols.faults import KeyFault


def with_own_wheels(folder: Path, requirements: Iterable[object]) -> list[str]:
    """Return requirements in which each wheel of a project has its path from here."""
    return [
        str(folder / each) if each.endswith(".whl") and (folder / each).is_file() else each
        for each in map(str, requirements)
    ]


def project_files(
    folder: Path,
    names: Sequence[str],
    exclude: Sequence[str],
    warn: Callable[[str], None],
    *,
    sends_hidden: bool = False,
) -> list[str]:
    """Return the paths to give as a job's `files`, so that only the wanted files are sent.

    A folder from which something is left out is replaced by its other entries. Symbolic links and
    `__pycache__` are treated as by `collect_files`.

    Args:
        folder: The project's folder, to which all paths are relative.
        names: The files, folders and wildcards to send.
        exclude: Patterns of what is not sent even if it is named, as in .gitignore but without "!".
        warn: Receives warnings about files that are left out, and patterns that match nothing.
        sends_hidden: Whether hidden files and editors' backups are sent without being named.

    Raises:
        InputError: "missing-file" with a line for each name or file that cannot be sent.
    """
    folder = folder.absolute()
    choice = _Choice(folder, names, exclude, sends_hidden=sends_hidden)
    entries, faults = collect_files(folder, tuple(choice.matches), choice.leaves_out)
    if faults:
        placed = (KeyFault(("files",), fault) for fault in faults)
        raise InputError("missing-file", "\n".join(faults), faults=placed)
    for warning in choice.warnings():
        warn(warning)
    left_out = choice.excluded | choice.hidden
    divided = {str(parent) for path in left_out for parent in PurePosixPath(path).parents}
    whole = entries.keys() - divided
    return [
        path
        for path in entries
        if path in whole and (path in choice.named or path.rpartition("/")[0] not in whole)
    ]


class _Choice:
    """Decides which paths are left out, and remembers them for the warnings."""

    def __init__(
        self, folder: Path, names: Sequence[str], exclude: Sequence[str], *, sends_hidden: bool
    ) -> None:
        self.excluded: set[str] = set()
        self.hidden: set[str] = set()
        self.named = {_relative(folder, name) for name in names}
        self.matches: list[str] = []
        """The names, with their wildcards expanded."""
        self._patterns = {pattern: _steps(pattern) for pattern in exclude if pattern.strip("./")}
        self._unused = set(exclude)
        self._sends_hidden = sends_hidden
        self._asked: set[str] = set()
        """The hidden files and backups that a name, or a wildcard such as `.env*`, asks for."""
        for name in names:
            matches = expand_wildcards(folder, (name,))
            self.matches += matches
            if _is_hidden(name):
                self._asked.update(_relative(folder, match) for match in matches)

    def leaves_out(self, path: str) -> bool:
        """Return whether a file or folder stays behind, with everything below it."""
        parts = path.split("/")
        if used := {text for text, steps in self._patterns.items() if _covers(steps, parts)}:
            self._unused -= used
            self.excluded.add(path)
            return True
        if not self._sends_hidden and _is_hidden(path) and path not in self._asked:
            self.hidden.add(path)
            return True
        return False

    def warnings(self) -> list[str]:
        warnings = [
            f"`exclude` has {pattern!r}, which matches nothing that would be sent"
            for pattern in sorted(self._unused)
        ]
        if named := sorted(self.excluded & self.named):
            warnings.append(f"`exclude` leaves out what is named for sending: {some_names(named)}")
        if self.hidden:
            warnings.append(
                f"hidden files and editors' backups are not sent: {some_names(sorted(self.hidden))}"
                "; list any that the program needs in `file`, and the others in `exclude`"
            )
        return warnings


def _relative(folder: Path, name: str) -> str:
    """Return a name as `collect_files` spells it."""
    path = PurePosixPath(name)
    return str(path.relative_to(folder) if path.is_relative_to(folder) else path)


def _is_hidden(path: str) -> bool:
    """Return whether a path's last part is hidden, or is an editor's backup such as `a.py~`."""
    name = PurePosixPath(path).name
    return any(fnmatchcase(name, pattern) for pattern in (".*", "*~", "#*#"))


def _steps(pattern: str) -> tuple[str, ...]:
    """Split a pattern at its slashes. With none before its end, it applies at every depth."""
    steps = PurePosixPath(pattern.lstrip("/")).parts
    return steps if "/" in pattern.rstrip("/") else ("**", *steps)


def _covers(steps: Sequence[str], parts: Sequence[str]) -> bool:
    """Return whether a pattern matches a path or one of the folders above it."""
    if not steps or not parts:
        return not steps
    if steps[0] == "**":
        return any(_covers(steps[1:], parts[skipped:]) for skipped in range(len(parts)))
    return fnmatchcase(parts[0], steps[0]) and _covers(steps[1:], parts[1:])
