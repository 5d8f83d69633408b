"""The true sky of a scenario: its constellation with every published version, each from its time.

The simulated operator knows all versions that have been published, so each is proposed against the
true sky, with the code of `meshd elements`. The true sky therefore depends neither on the seed nor
on how fast the versions spread.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from meshd.base.names import fold
from meshd.host.adapters.sky_files import load_stations
from meshd.network.sky.authority import may_change
from meshd.orbits.contacts import ContactPlan
from meshd.orbits.contacts.version_draft import SkyRequest, draft_version
from meshd.orbits.sky import Kind, Sky, parse_duration
from meshd.orbits.sky.changes import NewElements, NewEphemeris, NewStation, Retirement, SkyChange
from meshd.orbits.sky.element_schedule import ElementSchedule, check_time, first_tick
from meshd.orbits.sky.sources import describe_rejections, sky_from_documents
from meshd.orbits.sky.versions import SkyVersion, sky_with_versions
from protocols.types import Instant
from sim.engine.identity import CertificateAuthorities
from sim.engine.sky_plans import SkyPlans
from sim.scenario.actions import PublishSky
from sim.scenario.errors import ScenarioError, at_key
from sim.scenario.input_files import listed, read_booking_files, read_documents
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import Scenario
from sim.scenario.truth import spliced_plan


class TimedRequest(NamedTuple):
    """A `publish-sky` action with its time, and its key path in the scenario or "" in a script."""

    at: Instant
    action: PublishSky
    where: str = ""


class PublishedVersion(NamedTuple):
    """The version that a request has produced. Its author is the name of the publishing node."""

    request: TimedRequest
    version: SkyVersion
    """The version as it changes the true sky."""
    changes: tuple[SkyChange, ...]
    """The changes that are sent, including any for which the author has no authority."""
    warnings: tuple[str, ...]


@dataclass(frozen=True)
class TrueSky:
    """A scenario's first constellation, and the versions that its actions publish."""

    scenario: Scenario
    folder: Path
    first: Sky
    plans: SkyPlans
    nodes: tuple[str, ...] = ()
    """The sites that run a node so far, in the order by which operators certify them."""
    published: tuple[PublishedVersion, ...] = ()
    """The versions in the order of their publication."""

    def with_requests(self, requests: Sequence[TimedRequest]) -> TrueSky:
        """Return the true sky with more versions. Those that follow them are proposed anew.

        Raises:
            ScenarioError: If `meshd elements` would refuse a request.
        """
        since = min((each.at for each in requests), default=self.scenario.end)
        kept = tuple(each for each in self.published if each.request.at <= since)
        later = (each.request for each in self.published[len(kept) :])
        sky = replace(self, published=kept)
        for request in sorted((*later, *requests), key=lambda each: each.at):
            with at_key(request.where):
                sky = replace(sky, published=(*sky.published, sky.propose(request)))
        return sky

    def at(self, instant: Instant) -> Sky:
        """Return the constellation that is in effect at an instant."""
        return self.period_at(instant)[1]

    def period_at(self, instant: Instant) -> tuple[Instant, Sky]:
        """Return the entry of `periods` that is in effect at an instant."""
        return next(period for period in reversed(self.periods) if period[0] <= instant)

    @cached_property
    def periods(self) -> list[tuple[Instant, Sky]]:
        """Each constellation with the instant from which it is in effect, 0 for the first."""
        instants = sorted({each.at for each in self._versions})
        later = ((at, sky_with_versions(self.first, self._versions, at)) for at in instants)
        return [(0, self.first), *later]

    @cached_property
    def union(self) -> Sky:
        """The constellation of all sites that ever exist, each with its last orbit or place."""
        return self.union_at(self.periods[-1][0])

    def union_at(self, instant: Instant) -> Sky:
        """Return all sites that ever exist, with the orbits, places and bookings of an instant.

        A site that has been retired by then, or has yet to appear, has its last orbit or place.
        """
        known = {name for since, sky in self.periods if since <= instant for name in sky.names}

        def is_kept(change: SkyChange, at: Instant) -> bool:
            if at <= instant:
                return not isinstance(change, Retirement)
            is_site = isinstance(change, NewElements | NewEphemeris | NewStation)
            return is_site and change.site not in known

        versions = [
            replace(each, changes=tuple(c for c in each.changes if is_kept(c, each.at)))
            for each in self._versions
        ]
        return sky_with_versions(self.first, versions, self.periods[-1][0])

    @cached_property
    def plan(self) -> ContactPlan:
        """The contacts of each period, between the sites of `union`."""
        ends = [*(since for since, _ in self.periods[1:]), None]
        parts = [
            (since, sky, self.plans.plan_of(sky, since, until))
            for (since, sky), until in zip(self.periods, ends, strict=True)
        ]
        return spliced_plan(self.union, parts)

    @cached_property
    def new_sites(self) -> dict[str, Kind]:
        """The kind of each site that a version adds, by name, in the order of their publication."""
        sites = (change.site for each in self._versions for change in each.changes)
        kinds = dict(zip(self.union.names, self.union.kinds, strict=True))
        known = frozenset(self.first.names)
        return {name: kinds[name] for name in sites if name in kinds and name not in known}

    @property
    def _versions(self) -> list[SkyVersion]:
        return [each.version for each in self.published]

    def propose(self, request: TimedRequest) -> PublishedVersion:
        """Draft the version that a request would add to those published so far."""
        now, action, where = request
        nodes = tuple(dict.fromkeys((*self.nodes, *self.new_sites)))
        author = select_nodes(nodes, action.source, f"{where}.from")[0]
        if author not in self.at(now).names:
            raise ScenarioError(f"{author} is not in the sky at that time", f"{where}.from")
        at = first_tick(now)
        if action.effective:
            at = self.scenario.start + parse_duration(action.effective)
        with at_key(f"{where}.effective"):
            check_time(at, now)
        is_own = self._authority_of(nodes.index(author))
        asked = self._request_of(action)
        context = ElementSchedule(self.first), self._versions, self.plans.policy, at
        draft = draft_version(asked, *context, _anything if action.exceed_authority else is_own)
        refused = describe_rejections([*draft.sites.refused, *draft.bookings.refused])
        cautions = asked.orbits.cautions if asked.orbits else ()
        warnings = (*refused, *cautions, *draft.bookings.warnings)
        if not draft.changes:
            raise ScenarioError("; ".join(("this version would change nothing", *warnings)), where)
        self._check_names(draft.after, where)
        if at >= self.scenario.end:
            warnings += ("this version is still pending when the run ends",)
        issued_at = max([now, *(each.issued_at + 1 for each in self._versions)])
        changes = tuple(each for each in draft.changes if is_own(each.site))
        version = SkyVersion(at, issued_at, author, len(self.published) + 1, changes)
        return PublishedVersion(request, version, draft.changes, warnings)

    def _authority_of(self, index: int) -> Callable[[str], bool]:
        """Return the function that says which sites the node with this index may change."""
        authorities = CertificateAuthorities(0, "modelled", self.scenario.node.operators)
        if not authorities.ids:
            return _anything
        operator = authorities.ids[index % len(authorities.ids)]
        policy = authorities.trust_policy(index, operator, "")
        return lambda site: may_change(operator, "", site, policy)

    def _request_of(self, action: PublishSky) -> SkyRequest:
        """Read the files that an action names."""
        orbits = None
        if names := listed(action.files):
            documents = read_documents(self.scenario, self.folder, names)
            orbits = sky_from_documents(documents, (), self.plans.policy.rules)
        return SkyRequest(
            orbits,
            add=action.add,
            complete=action.complete,
            force=action.force,
            stations=load_stations(listed(action.stations), self.folder),
            closed=listed(action.close),
            book=read_booking_files(self.scenario, self.folder, action.bookings),
            cancel=read_booking_files(self.scenario, self.folder, action.cancel_bookings),
            released=listed(action.release),
        )

    def _check_names(self, after: Sky, where: str) -> None:
        """Refuse a new site that has the name of a former one of another kind or spelling."""
        before = dict(_sites_of(self.union))
        for name, site in _sites_of(after):
            if before.get(name, site) != site:
                message = f"another site of this run is called {before[name][0]!r}: rename one"
                raise ScenarioError(message, where)


def _sites_of(sky: Sky) -> Iterator[tuple[str, tuple[str, Kind]]]:
    """Yield the folded name of each site, with its name and its kind."""
    return ((fold(site[0]), site) for site in zip(sky.names, sky.kinds, strict=True))


def _anything(site: str) -> bool:
    return True
