"""The settings that name a file in a home follow the home when it is moved."""

import pytest

from meshd.host.config import read_settings, write_settings
from meshd.host.moved_home import HOME_PATHS, follow_move, record_path


def test_only_the_paths_inside_the_home_follow_it(tmp_path):
    old, new = tmp_path / "a", tmp_path / "b"
    write_settings(old, {"catalog": [f"{old}/sky.tle", f"{old}2/sky.tle"], "name": "a"})
    record_path(old)
    assert follow_move(old) == []
    old.rename(new)
    assert follow_move(new) == ["catalog"]
    assert read_settings(new)["catalog"] == [f"{new}/sky.tle", f"{old}2/sky.tle"]
    assert follow_move(new) == []


@pytest.mark.parametrize("record", [None, b"", b"7", b'[7, "/\\u0000"]', b'[""]'])
def test_a_joined_home_follows_without_a_usable_record(tmp_path, record):
    old, new = tmp_path / "a", tmp_path / "b"
    trust = "operator-12345678.toml"
    write_settings(old, {"trust": [f"{old}/{trust}", "/acme.toml"], "certificate": f"{old}/c"})
    (old / trust).touch()
    if record is not None:
        (old / HOME_PATHS).write_bytes(record)
    follow_move(old.rename(new))
    assert read_settings(new) == {
        "trust": [f"{new}/{trust}", "/acme.toml"],
        "certificate": f"{new}/c",
    }
