"""Tests of the check that an operator's key signs only what the operator has asked for."""

from dataclasses import replace

import pytest

from meshd.orbits.sky.changes import (
    BookingRule,
    NewElements,
    NewStation,
    Retirement,
    decode_changes,
)
from meshd.orbits.sky.publication import publish_version
from meshd.orbits.sky.signing_check import Intent, check_manifest
from meshd.orbits.sky.versions import SkyVersion
from protocols.errors import MeshError
from protocols.types import HOUR
from tests.orbits.sky.sample_versions import LIMA, OSLO, T0, orbit, sky_of

INTENT = Intent(T0 + HOUR, sky_of([1]), stations=[OSLO], closed=["lima"])
"""A request for one orbit, one new station and one closed station."""


def check(*changes, at=INTENT.at):
    made = publish_version("a", (), (), changes, at, T0)
    check_manifest(made.versions, (), INTENT, made.blobs.__getitem__)


def test_version_with_the_requested_changes_passes_only_for_the_requested_time():
    wanted = NewElements(replace(orbit(1), name="first")), NewStation(OSLO), Retirement("Lima")
    check(*wanted)
    with pytest.raises(MeshError, match="another time"):
        check(*wanted, at=T0 + 2 * HOUR)


@pytest.mark.parametrize(
    "change", [NewElements(orbit(1, 1)), NewStation(LIMA), Retirement("sat-1"), BookingRule("Oslo")]
)
def test_change_that_was_not_requested_is_not_signed(change):
    with pytest.raises(MeshError, match="was not asked for"):
        check(change)


def test_compaction_may_only_remove_signed_changes():
    old = (Retirement("sat-1"), Retirement("sat-2"))
    first = publish_version("a", (), (), old, T0 - 2 * HOUR, T0 - 3 * HOUR)
    held = [SkyVersion(T0 - 2 * HOUR, T0 - 3 * HOUR, "a", 1, old)]
    second = publish_version("a", first.versions, held, old[:1], T0 - HOUR, T0 - 2 * HOUR)
    held.append(SkyVersion(T0 - HOUR, T0 - 2 * HOUR, "a", 2, old[:1]))

    def prepare(versions):
        made = publish_version("a", second.versions, versions, [NewStation(OSLO)], INTENT.at, T0)
        blobs = {**first.blobs, **second.blobs, **made.blobs}
        check_manifest(made.versions, second.versions, INTENT, blobs.__getitem__)
        return decode_changes(blobs[made.versions[0].cid])

    assert prepare(held) == old[1:]
    with pytest.raises(MeshError, match="version 1 that was never signed"):
        prepare([replace(held[0], changes=(old[0], Retirement("sat-3"))), held[1]])
