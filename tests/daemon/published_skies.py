"""Publishes versions of the sky at real daemons, and reads which satellites they plan with."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from meshd.daemon.api.schema import ElementsAnswer, ElementsRequest
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.orbits.sky import Elements, format_time
from meshd.orbits.sky.element_schedule import TICK_NS
from tests.daemon.conftest import DaemonGroup, open_daemons
from tests.daemon.element_files import SETS, omm
from tests.daemon.operator_meshes import START
from tests.orbits.contacts.skies import NOON

SOON = NOON + TICK_NS
"""The first instant at which a version can take effect."""


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[DaemonGroup]:
    (tmp_path / "four.json").write_text(omm(tuple(SETS[:4])))
    async with open_daemons(Config(epoch=format_time(START)), tmp_path / "homes") as fleet:
        yield DaemonGroup(fleet)


def four(group: DaemonGroup) -> tuple[str]:
    return (str(group.folder.parent / "four.json"),)


async def publish(daemon: Daemon, *sets: Elements, **options) -> ElementsAnswer:
    documents = {"new.json": omm(sets)} if sets else {}
    request = ElementsRequest(documents=documents, **({"publish": True} | options))
    return await daemon.api.elements.load(request)


def names_at(daemon: Daemon, at: int) -> set[str]:
    return set(daemon.plan_source.at(at).sky.names)
