"""Selects the test files for a change, by the subjects in `subjects.toml`."""

import subprocess
import tomllib
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

SUBJECTS = tomllib.loads(Path(__file__).with_name("subjects.toml").read_text("utf-8"))
"""The patterns of each subject, under the keys `sources` and `tests`."""


def matches(path: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(path.removeprefix("tests/"), f"{each}*") for each in patterns)


def subject_of(path: str) -> str | None:
    """Return the first subject that has a file, or None."""
    key = "tests" if path.startswith("tests/") else "sources"
    return next((name for name, each in SUBJECTS.items() if matches(path, each[key])), None)


def is_test(path: str) -> bool:
    return fnmatchcase(path, "tests*/test_*.py")


def all_tests(root: Path) -> list[str]:
    return sorted(str(path.relative_to(root)) for path in root.glob("tests/**/test_*.py"))


def select(changed: Iterable[str], subjects: Iterable[str], tests: list[str]) -> list[str]:
    """Return the test files that have changed themselves, or belong to one of the subjects."""
    patterns = [pattern for name in subjects for pattern in SUBJECTS[name]["tests"]]
    return [path for path in tests if path in changed or matches(path, patterns)]


def changed_files(root: Path, base: str | None) -> list[str]:
    """Return the files that have changed since the branch left `base`, committed or not.

    Without `base`, that is the branch's upstream, or the last commit if it has none.
    """

    def git(*words: str) -> str:
        return subprocess.check_output(["git", *words], cwd=root, text=True).strip()

    current_upstream = "--format=%(if)%(HEAD)%(then)%(upstream)%(end)"
    base = base or git("branch", current_upstream) or "HEAD"
    names = git("diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--")
    names += git("ls-files", "-z", "--others", "--exclude-standard")
    return sorted(filter(None, names.split("\0")))
