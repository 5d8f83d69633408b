"""Tests of the files that `make test-changed` selects."""

import subprocess

import pytest

from tests.subjects.selection import changed_files, select, subject_of


@pytest.mark.parametrize(
    ("path", "subject"),
    [
        ("meshd/scheduler/services/turn_driver.py", "services"),
        ("meshd/cli/services.py", "services"),
        ("docs/guide/services.md", "manual"),
        ("meshd/network/forwarding/standing_links.py", "network"),
        ("tests/routing/late_timers.py", "routing"),
        ("meshd/scheduler/new_part/part.py", None),
        ("tests/new_part/test_part.py", None),
    ],
)
def test_a_file_has_its_most_specific_subject(path, subject):
    assert subject_of(path) == subject


def test_a_changed_test_runs_without_the_rest_of_its_subject():
    tests = ["tests/cli/test_a.py", "tests/cli/test_b.py", "tests/routing/test_c.py"]
    assert select([tests[0], "tests/cli/test_deleted.py"], ["routing"], tests) == tests[::2]


def test_unpushed_edited_and_new_files_have_changed(tmp_path):
    script = """
        git init -q -b pushed && git config user.name test && git config user.email test@localhost
        touch same edited moved && git add . && git commit -qm first
        git checkout -q --track -b work && git mv moved renamed && git commit -qm second
        echo text >edited && touch 'new file'
    """
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    assert changed_files(tmp_path, None) == ["edited", "moved", "new file", "renamed"]
    assert changed_files(tmp_path, "HEAD") == ["edited", "new file"]
