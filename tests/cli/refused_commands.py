"""An assertion about how a command reports that it was refused."""

from tests.cli.conftest import CommandRun


def assert_refused(run: CommandRun, exit_code: int, code: str) -> None:
    """Assert that a command failed with one stderr line ending in `code`, and no stdout."""
    assert (run.code, run.out) == (exit_code, ""), run
    assert run.err.startswith("meshd: ")
    assert run.err.endswith(f" [{code}]\n")
    assert run.err.count("\n") == 1
