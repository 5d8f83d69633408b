"""Tests that Ctrl-C is handled cleanly while a command is still importing its modules."""

from pathlib import Path

import pytest

from meshd.start import enter


def test_ctrl_c_while_a_command_loads_ends_it_without_a_traceback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "loads_for_long.py").write_text("raise KeyboardInterrupt\n")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(SystemExit) as ended:
        enter("loads_for_long")
    assert ended.value.code == 130
