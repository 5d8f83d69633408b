"""Tests of `meshd drain`, `undrain` and `restart` on a daemon in the background."""

from pathlib import Path

import pytest

from tests.cli.conftest import meshd, up

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_drain_is_shown_until_undrain_and_restart_applies_new_settings(tmp_path: Path) -> None:
    flags = ("--name", "a", "--slots", "2", "--allow-command", "--epoch", "2026-01-01T00:00:00Z")
    facts = up(tmp_path, *flags, MESHD_NAME="overridden")
    try:
        assert meshd("drain", home=tmp_path).code == 0
        for command in ("status", "nodes", "top", "doctor"):
            assert "drained" in meshd(command, home=tmp_path).out, command
        assert "meshd undrain" in meshd("job", "run", "true", MESHD_HOME=str(tmp_path)).err
        assert meshd("undrain", "--json", home=tmp_path).json == {"was_drained": True}
        assert meshd("job", "run", "echo", "hi", MESHD_HOME=str(tmp_path)).out == "hi\n"

        meshd("config", "set", "trust", str(tmp_path / "missing.toml"), home=tmp_path)
        assert "keeps running" in meshd("restart", home=tmp_path).err
        meshd("config", "unset", "trust", home=tmp_path)
        meshd("config", "set", "slots", "3", home=tmp_path)
        meshd("drain", home=tmp_path)
        before = meshd("status", "--json", home=tmp_path).json
        assert meshd("restart", "--json", home=tmp_path).json == facts
        after = meshd("status", "--json", home=tmp_path).json
        assert (after["slots"], after["drained"], after["stopping"]) == (3, False, False)
        assert before["mission_time"] < after["mission_time"] < "2026-01-02"

        meshd("config", "set", "metrics", "nonsense", home=tmp_path)
        failed = meshd("restart", home=tmp_path)
        assert failed.code and "--metrics nonsense" in failed.err
    finally:
        meshd("down", home=tmp_path)
