"""Print the test files of the subjects that have changed, for `make test-changed`."""

import argparse
import subprocess
import sys
from pathlib import Path

from tests.subjects.selection import SUBJECTS, all_tests, changed_files, is_test, select, subject_of

ROOT = Path(__file__).parents[2]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.subjects", description=__doc__)
    parser.add_argument("--base", help="the commit to compare with, instead of the upstream branch")
    parser.add_argument("--subjects", nargs="*", choices=SUBJECTS, help="ignore the changes")
    options = parser.parse_args()
    try:
        changed = [] if options.subjects else changed_files(ROOT, options.base)
    except subprocess.CalledProcessError:
        sys.exit("git cannot list the changes. Name a commit, as in BASE=HEAD~1.")
    found = {path: subject_of(path) for path in changed if not is_test(path)}
    for path in (path for path, subject in found.items() if subject is None):
        sys.stderr.write(f"{path} has no subject, so it selects no tests.\n")
    subjects = options.subjects or sorted(set(filter(None, found.values())))
    tests = select(changed, subjects, all_tests(ROOT))
    if not tests:
        sys.exit("No change selects a test. Try BASE=HEAD~1, or SUBJECTS=routing.")
    sys.stderr.write(f"Subjects: {', '.join(subjects) or 'none'}. Test files: {len(tests)}.\n")
    sys.stdout.write("\n".join(tests) + "\n")


if __name__ == "__main__":
    main()
