"""Creates operators, and starts real daemons with certificates from them."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.demo.fleet import open_fleet
from meshd.host.adapters.certificate_authority import CARD, CertificateAuthority
from meshd.host.adapters.identity import load_or_create
from meshd.host.adapters.trust_files import CERTIFICATE, certificate_text
from meshd.host.config import Config
from meshd.orbits.sky import format_time
from protocols.types import HOUR, MINUTE
from tests.daemon.conftest import DaemonGroup
from tests.orbits.contacts.skies import NOON

START = NOON + 2 * MINUTE
"""The mission time at which the daemons of an operator's mesh start."""

DAY = 24 * HOUR
"""One day in nanoseconds."""


@pytest.fixture
async def fast_group(tmp_path: Path) -> AsyncIterator[DaemonGroup]:
    """Daemons whose mission time runs 25 times as fast."""
    shared = DaemonEnvironment.for_config(Config(epoch=format_time(START), speed=25.0))
    async with trio.open_nursery() as nursery, open_fleet(shared, tmp_path / "homes") as fleet:
        await nursery.start(shared.pool.run)
        yield DaemonGroup(fleet)
        nursery.cancel_scope.cancel()


def operator(group: DaemonGroup, name: str, *satellites: str) -> CertificateAuthority:
    return CertificateAuthority.init(group.folder.parent / name, name, satellites or ("*",))


async def member(
    group: DaemonGroup,
    name: str,
    *trusted: CertificateAuthority,
    by: CertificateAuthority | None = None,
    **config: object,
) -> Daemon:
    """Start a daemon with a certificate from `by`, or by default from its first trusted
    operator.
    """
    home = group.fleet.home(name)
    node = load_or_create(home / "identity.key").node_id
    site = str(config.get("satellite", ""))
    sealed, _ = (by or trusted[0]).certify(node, site, (), START - HOUR, DAY)
    (home / CERTIFICATE).write_text(certificate_text(sealed))
    trust = tuple(str(authority.folder / CARD) for authority in trusted)
    return await group.up(name, Config(name=name, trust=trust, **config))  # type: ignore[arg-type]
