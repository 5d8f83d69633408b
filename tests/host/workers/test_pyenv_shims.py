"""Tests of the search for Pythons behind the shims of pyenv."""

from meshd.host.workers.interpreters import _behind_shims


def test_the_latest_patch_release_comes_first_even_with_two_digits(tmp_path):
    for name in ("3.11.9", "3.11.10", "3.12.1"):
        (tmp_path / "versions" / name).mkdir(parents=True)
    folders = _behind_shims(tmp_path / "shims", {"PYENV_VERSION": "3.11"})
    assert [each.parent.name for each in folders] == ["3.11.10", "3.11.9"]
