"""The fixture that the tests of backups and restores share."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.host.backup.used_home import UsedHome


@pytest.fixture
def home(tmp_path: Path) -> Iterator[UsedHome]:
    with closing(UsedHome(tmp_path)) as used:
        yield used
