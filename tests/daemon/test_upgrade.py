"""Tests that this release can take over the home of a daemon of an earlier release."""

from base64 import b64decode
from pathlib import Path

import pytest
from packaging.version import Version

from meshd.base.distribution import installed_version
from meshd.core import OwnerKind
from meshd.daemon.api.schema import MailRequest
from protocols.cid import cid_of
from tests.daemon.conftest import open_daemons
from tests.daemon.earlier_release import BOB, BOOTSTRAP_ADDRESS, STORES, restore
from tests.released.mixed_mesh import RELEASES

VERSIONS = sorted((path.stem for path in STORES.glob("*.sql")), key=Version)
"""The releases for which a store fixture exists."""


@pytest.mark.parametrize("release", VERSIONS)
async def test_nothing_of_an_earlier_release_is_lost(release: str, tmp_path: Path) -> None:
    async with open_daemons(BOB, tmp_path) as fleet:
        restore(release, fleet.home("bob"))
        daemon = await fleet.start("bob", BOB)
        assert list(daemon.node.blobs.holds.of_kind(OwnerKind.RESULT).values()) == [(cid_of(b""),)]
        bob = daemon.api
        (unread,) = await bob.letters.receive(MailRequest(count=10))
        assert b64decode(unread.body) == b"for bob"
        (letter,) = bob.letters.pending()
        assert letter.name == "alice"
        assert bob.jobs.get("done").status == "completed"
        assert [node.address for node in bob.records.bootstrap()] == [BOOTSTRAP_ADDRESS]


def test_there_is_a_store_of_this_release() -> None:
    """Every release except a `.dev` version needs a store fixture.

    Write it with `python -m tests.daemon.earlier_release VERSION`.
    """
    version = installed_version()
    assert version in VERSIONS or ".dev" in version
    assert set(RELEASES) <= set(VERSIONS)
