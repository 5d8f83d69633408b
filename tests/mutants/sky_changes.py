"""Planted bugs in the spreading, the keeping and the use of versions of the sky."""

from dataclasses import replace

import msgspec

from meshd.core import SkyVersionsHeld
from meshd.network.sky import authority
from meshd.network.sky.versions import SkyVersions
from meshd.orbits.sky import versions
from protocols.types import HOUR
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import VERSIONS


@mutant("a node orders competing versions by their arrival", SkyVersions, "_update", among=VERSIONS)
def versions_in_order_of_arrival(original):
    def update(self, now):
        arrivals = vars(self).setdefault("arrivals", {})

        def dated(held):
            issued_at = arrivals.setdefault(held.listed.cid, now)
            return replace(held, listed=msgspec.structs.replace(held.listed, issued_at=issued_at))

        return [
            SkyVersionsHeld(tuple(map(dated, each.versions)))
            if isinstance(each, SkyVersionsHeld)
            else each
            for each in original(self, now)
        ]

    return update


@mutant(
    "pending versions apply together with one that is due",
    versions,
    "changes_in_effect",
    among=VERSIONS,
)
def pending_version_used(original):
    return lambda held, at: original(held, at + HOUR)


@mutant("a node forgets its versions when it restarts", SkyVersions, "_start", among=VERSIONS)
def versions_not_restored(original):
    def start(self, started, now):
        self._newest = {}
        return original(self, replace(started, rows=()), now)

    return start


@mutant("any certified author may change any site", authority, "may_change", among=VERSIONS)
def any_author_changes_the_sky(original):
    return lambda operator, only_site, site, policy: True


@mutant(
    "a node does not fetch a version that is in effect already",
    SkyVersions,
    "_fetch",
    among=VERSIONS,
)
def late_version_not_fetched(original):
    def fetch(self, incomplete, now):
        pending = [each for each in incomplete if each.manifest.versions[-1].at > now]
        return original(self, pending, now)

    return fetch
