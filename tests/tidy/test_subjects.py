"""`make test-changed` can reach every source file and every test."""

from source_files import ROOT, SOURCES, name_of

from tests.subjects.selection import SUBJECTS, all_tests, matches, subject_of


def test_every_source_file_and_test_has_a_subject() -> None:
    paths = [*map(name_of, SOURCES), *all_tests(ROOT)]
    assert [path for path in paths if not subject_of(path)] == [], "see subjects.toml"


def test_every_pattern_of_tests_selects_one() -> None:
    tests = all_tests(ROOT)
    patterns = {pattern for subject in SUBJECTS.values() for pattern in subject["tests"]}
    assert [each for each in patterns if not any(matches(path, [each]) for path in tests)] == []
