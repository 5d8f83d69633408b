"""Publishes and withdraws versions of the sky, as this node or for an operator who signs them.

For an author beyond the mesh's limits, new elements of known satellites travel as single `Orbit`
records instead, and every other change is refused. So do elements that an operator publishes too
late for a version. A satellite's own elements prefer that form, because any number of satellites
can publish such records at once.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial

import msgspec
import trio

from meshd.base.intake.text import Document
from meshd.base.names import some_names
from meshd.core import BlobStored, Publish
from meshd.daemon.api.schema import (
    ElementsAnswer,
    ElementsRequest,
    MovedLinks,
    RefusedElements,
    VersionEffects,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.held_versions import HeldVersions
from meshd.daemon.planner import PlanSource, check_plan
from meshd.network.sky.authority import may_change
from meshd.orbits.contacts.kept_lasers import laser_changes
from meshd.orbits.contacts.version_draft import SkyRequest, VersionDraft, draft_version
from meshd.orbits.sky.changes import NewElements, NewEphemeris
from meshd.orbits.sky.element_schedule import (
    ORBIT_TTL_NS,
    TICK_NS,
    ElementSchedule,
    ElementUpdate,
    Provenance,
    check_time,
    first_tick,
    orbits_of,
)
from meshd.orbits.sky.elements import Elements, RejectedEntry
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.publication import Publication, publish_version, withdraw_version
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.sources import sky_from_update
from meshd.orbits.sky.timescale import format_time, parse_time
from meshd.queries.interchange.bookings import read_bookings
from protocols.certificate import SignedCertificate
from protocols.errors import InputError, MeshError, NotFound
from protocols.record import Orbit, Statement
from protocols.sky import SKY_TTL_NS, ListedVersion, SkyManifest
from protocols.types import MILLISECOND, Instant, NodeId

REFUSED_SHOWN_MAX = 100
"""Maximum number of rejected entries that one response lists individually."""

ADOPTION_S = 30.0
"""Timeout for the node to adopt a manifest that it has just published."""

CHECKING_NS = 10 * MILLISECOND
"""Time for each site that the default instant of a version leaves for checking it.

A complete catalogue takes about 2 ms of CPU time for each satellite.
"""

_HARMLESS = ("unknown-satellite", "superseded")
"""Codes of refusals that are normal for a regular download, even if nothing else is in it."""


class SkyPublisher:
    """Carries out the requests of `meshd elements` that concern the whole mesh, one at a time."""

    def __init__(self, context: DaemonContext, held: HeldVersions) -> None:
        self._context = context
        self._held = held
        self._lock = trio.Lock()

    async def publish(self, request: ElementsRequest) -> ElementsAnswer:
        """Check a request and publish it, unless it is a dry run or an operator has to sign it.

        Raises:
            InputError: If the time, the options or the files are invalid.
            NotFound: "no-plan" if this daemon has no constellation, or "unknown-version".
            MeshError: "not-entitled" if the author may not make the change.
        """
        _check_options(request)
        async with self._lock:
            await self._held.refresh()
            if request.withdraw is not None:
                return await self._withdraw(request, request.withdraw)
            now = self._context.clock.now()
            source = self._context.plan_source
            checked_at = now + (source.size * CHECKING_NS if source else 0)
            at = parse_time(request.at, now) if request.at else first_tick(checked_at)
            is_late = at < first_tick(now) and at % TICK_NS == 0
            if not (is_late and request.operator and _is_plain(request)):
                check_time(at, now)
            rules = source.policy.rules if source else SKY_RULES
            wanted = await trio.to_thread.run_sync(sky_request_of, request, rules)
            if source is None and request.operator and _is_plain(request):
                return self._relay(request, wanted, at)
            if is_late:
                reason = f"the earliest time for a version is {format_time(first_tick(now))}"
                draft = await self._draft(request, wanted, max(at, now - now % TICK_NS))
                obstacle = InputError("bad-time", reason)
                return await self._publish_singly(request, wanted, draft, at, obstacle)
            return await self._publish(request, wanted, at)

    async def _publish(
        self, request: ElementsRequest, wanted: SkyRequest, at: Instant
    ) -> ElementsAnswer:
        source = plan_source(self._context)
        author = self._author(request)
        draft = await self._draft(request, wanted, at)
        describe = partial(trio.to_thread.run_sync, _describe, wanted, source, at, draft)
        if not draft.changes:
            return await describe()
        now = self._context.clock.now()
        listed = self._listed(request)
        sites = [change.site for change in draft.sites.changes]
        if (
            sites == [self._context.site]
            and _is_plain(request)
            and not (request.operator or listed)
        ):
            with suppress(MeshError):  # a version can do what a single element set cannot
                return await self._publish_singly(request, wanted, draft, at, None)
        held = source.updates.versions
        earliest = self._context.node.cluster.steady.earliest(now)
        made = await trio.to_thread.run_sync(
            publish_version, author, listed, held, draft.changes, at, now, earliest
        )
        if obstacle := self._obstacle(request, made):
            return await self._publish_singly(request, wanted, draft, at, obstacle)
        await trio.to_thread.run_sync(check_plan, source, draft.after, at)
        answer = await describe()
        await self._send_manifest(request, answer, listed, made)
        return answer

    async def _publish_singly(
        self,
        request: ElementsRequest,
        wanted: SkyRequest,
        draft: VersionDraft,
        at: Instant,
        obstacle: MeshError | None,
    ) -> ElementsAnswer:
        """Publish the element sets of a draft as `Orbit` records.

        Args:
            obstacle: The reason for which there can be no version, or None if there can be one.

        Raises:
            MeshError: If such records cannot make the draft's changes.
        """
        source = plan_source(self._context)
        now = self._context.clock.now()
        begin = max(at, now - now % TICK_NS)
        sets = [each.elements for each in draft.changes if isinstance(each, NewElements)]
        if draft.changes:
            issue = Provenance(self._author(request), now)
            draft = await trio.to_thread.run_sync(
                _as_single_sets, draft, source, begin, issue, obstacle
            )
        answer = await trio.to_thread.run_sync(_describe, wanted, source, begin, draft)
        answer.at = format_time(at)
        epochs = dict(zip(draft.after.names, (e.epoch for e in draft.after.elements), strict=False))
        if outranked := [each.name for each in sets if epochs[each.name] != each.epoch]:
            if request.force or obstacle is None:
                raise _needs_version("going back to older elements", obstacle)
            answer.warnings.append(f"other, newer elements will apply to {some_names(outranked)}")
        if sets and obstacle:
            reason = obstacle.message
            answer.warnings.append(f"these go out as single element sets, because {reason}")
        self._send_orbits(request, answer, sets, at)
        return answer

    async def _draft(
        self, request: ElementsRequest, wanted: SkyRequest, at: Instant
    ) -> VersionDraft:
        """Draft a version within the authority of the request's author."""
        source = plan_source(self._context)
        trust = self._context.node.trust
        certificate = self._certificate(request)
        self._check_accepted(request, SkyManifest((), certificate))
        now = self._context.clock.now()
        operator, only_site = trust.sky_authority(self._author(request), certificate, now)
        if only_site and (request.add or request.complete or _has_ground_changes(request)):
            message = f"this node may publish only the orbit of {only_site}; use --operator"
            raise MeshError("not-entitled", message)

        def draft() -> VersionDraft:
            return draft_version(
                replace(wanted, keeps_lasers=not only_site, author=self._author(request)),
                source.schedule_at(at),
                source.updates.versions,
                source.at(at).policy,
                at,
                lambda site: may_change(operator, only_site, site, trust.policy),
            )

        return await trio.to_thread.run_sync(draft)

    def _obstacle(self, request: ElementsRequest, made: Publication) -> MeshError | None:
        """Return the reason for which the mesh cannot take a new version, or None."""
        if request.singly:
            reason = (
                "this daemon does not hold the operator's last manifest; wait until it has caught "
                "up, or add --force to continue from the daemon's"
            )
            return MeshError("sky-behind", reason)
        manifest = SkyManifest(made.versions, self._certificate(request))
        try:
            now = self._context.clock.now()
            self._context.node.sky.check_room(self._author(request), manifest, now)
        except MeshError as error:
            return error
        return None

    async def _withdraw(self, request: ElementsRequest, number: int) -> ElementsAnswer:
        listed = self._listed(request)
        made = withdraw_version(listed, number, self._context.clock.now())
        answer = answer_of(next(each.at for each in listed if each.number == number), 0, ())
        await self._send_manifest(request, answer, listed, made)
        return answer

    def _relay(self, request: ElementsRequest, wanted: SkyRequest, at: Instant) -> ElementsAnswer:
        """Prepare an operator's element sets as they are, on a daemon that has no sky."""
        assert wanted.orbits is not None
        loaded = wanted.orbits.newest()
        if loaded.sky.segments:
            raise NotFound("no-plan", "publish ephemerides through a daemon that has the sky")
        answer = answer_of(at, len(loaded.sky.elements), loaded.refused)
        answer.warnings.append("these go out as single element sets: this daemon has no sky")
        self._send_orbits(request, answer, loaded.sky.elements, at)
        return answer

    def _send_orbits(
        self,
        request: ElementsRequest,
        answer: ElementsAnswer,
        sets: Sequence[Elements],
        at: Instant,
    ) -> None:
        orbits = orbits_of(sets, at, self._certificate(request))
        for orbit in orbits:
            self._check_accepted(request, orbit)
        if request.dry_run:
            return
        if request.operator:
            answer.unsigned = [msgspec.msgpack.encode(orbit) for orbit in orbits]
            return
        for orbit in orbits:
            self._context.driver.post(Publish(orbit, ORBIT_TTL_NS))

    async def _send_manifest(
        self,
        request: ElementsRequest,
        answer: ElementsAnswer,
        listed: Sequence[ListedVersion],
        made: Publication,
    ) -> None:
        """Store the blobs, and then gossip the manifest or hand it to the operator to sign."""
        context = self._context
        manifest = SkyManifest(made.versions, self._certificate(request))
        self._check_accepted(request, manifest)
        answer.version = made.number
        if request.dry_run:
            return
        context.check_store(sum(map(len, made.blobs.values())))
        for cid, data in made.blobs.items():
            with context.blobs.until_posted():
                await trio.to_thread.run_sync(context.blobs.put, data)
                context.driver.post(BlobStored(cid, len(data)))
        if request.operator:
            answer.unsigned = [msgspec.msgpack.encode(manifest)]
            answer.previous = [each.cid for each in listed]
            return
        await context.driver.submit(Publish(manifest, SKY_TTL_NS))
        if not await context.driver.wait_until(
            lambda: self._listed(request) == made.versions, ADOPTION_S
        ):
            message = f"the node did not take the version within {ADOPTION_S:g} s"
            raise MeshError("time-out", f"{message}; see meshd events")
        await self._held.refresh()

    def _author(self, request: ElementsRequest) -> NodeId:
        return NodeId(request.operator) or self._context.me

    def _certificate(self, request: ElementsRequest) -> SignedCertificate | None:
        return None if request.operator else self._context.node.config.trust.certificate

    def _listed(self, request: ElementsRequest) -> tuple[ListedVersion, ...]:
        manifest = self._context.node.sky.manifest_of(self._author(request))
        return manifest.versions if manifest else ()

    def _check_accepted(self, request: ElementsRequest, body: SkyManifest | Orbit) -> None:
        """Raise the error with which the nodes would reject a statement of the request's author."""
        now = self._context.clock.now()
        statement = Statement(self._author(request), 0, now, 0, body)
        if code := self._context.node.trust.refusal(statement, now):
            who = f"the operator {request.operator}" if request.operator else "this node"
            what = f"elements of {body.name}" if isinstance(body, Orbit) else "versions of the sky"
            raise MeshError(code, f"{who} may not publish {what}")


def plan_source(context: DaemonContext) -> PlanSource:
    """Return the daemon's constellation, or raise "no-plan" if it has none."""
    if context.plan_source is None:
        raise NotFound("no-plan", "this daemon has no sky to update; start it with --catalog")
    return context.plan_source


def answer_of(at: Instant, taken: int, refused: Sequence[RejectedEntry]) -> ElementsAnswer:
    """Return the response that reports how many orbits were taken, and which entries were not."""
    return ElementsAnswer(
        at=format_time(at),
        taken=taken,
        refused=[RefusedElements(**asdict(entry)) for entry in refused[:REFUSED_SHOWN_MAX]],
        refused_count=len(refused),
    )


def _is_plain(request: ElementsRequest) -> bool:
    """Return whether a request has nothing but files of orbits."""
    return not (request.add or request.complete or request.force or _has_ground_changes(request))


def _has_ground_changes(request: ElementsRequest) -> bool:
    bookings = request.bookings or request.cancel_bookings or request.release
    return bool(request.stations or request.close or bookings)


def is_local(request: ElementsRequest) -> bool:
    """Return whether a request updates only this daemon.

    Raises:
        InputError: "usage" if it does, but lacks a time or has an option of versions.
    """
    if request.publish or request.operator or request.dry_run:
        return False
    if not _is_plain(request) or request.withdraw is not None or request.singly:
        message = "these options change the sky of the whole mesh"
        raise InputError("usage", f"{message}: add --publish, --operator or --dry-run")
    if not request.at:
        raise InputError("usage", "give the time at which they take effect on all nodes: --at TIME")
    return True


def _check_options(request: ElementsRequest) -> None:
    has_changes = request.documents or _has_ground_changes(request)
    if request.withdraw is not None:
        if has_changes or request.at or request.add or request.complete:
            raise InputError("usage", "--withdraw takes no files, changes or --at")
    elif not request.documents and (request.add or request.complete):
        raise InputError("usage", "--add and --complete need files of orbits")
    elif not has_changes:
        message = "there is nothing to publish: give files of orbits, stations or bookings"
        raise InputError("usage", message)


def sky_request_of(request: ElementsRequest, rules: int) -> SkyRequest:
    """Parse the files and places of a request, for a mesh that uses a version of the sky rules."""
    return SkyRequest(
        sky_from_update(request.documents, rules) if request.documents else None,
        add=request.add,
        complete=request.complete,
        force=request.force,
        stations=[point_of(place) for place in request.stations],
        closed=request.close,
        book=read_bookings(_documents(request.bookings)),
        cancel=read_bookings(_documents(request.cancel_bookings)),
        released=request.release,
    )


def _documents(texts: Mapping[str, str]) -> list[Document]:
    return [Document(name, text) for name, text in texts.items()]


def _needs_version(what: str, obstacle: MeshError | None) -> MeshError:
    """Return the error for a change that single element sets cannot make."""
    if obstacle is None:
        return InputError("bad-elements", f"{what} needs a version")
    return type(obstacle)(obstacle.code, f"{what} needs a version, but {obstacle.message}")


def _as_single_sets(
    draft: VersionDraft,
    source: PlanSource,
    at: Instant,
    issue: Provenance,
    obstacle: MeshError | None,
) -> VersionDraft:
    """Return a draft as it turns out if its element sets travel as single `Orbit` records.

    Raises:
        MeshError: With the code of `obstacle`, if such records cannot make the draft's changes.
    """
    refusal = partial(_needs_version, obstacle=obstacle)
    changes = tuple(draft.sites.changes)
    sets = tuple(each.elements for each in changes if isinstance(each, NewElements))
    if len(sets) < len(changes) or draft.sites.added or draft.bookings.changes:
        raise refusal("anything but new elements of known satellites")
    if draft.before.segments:
        raise refusal("a change to a constellation with ephemerides")
    schedule = ElementSchedule(source.filed_sky(at), source.updates.updates)
    names = {each.name for each in sets}
    for update in schedule.pending(issue.said_at):
        own = (each.elements.name for each in update.sets if each.source.author == issue.author)
        if update.at != at and not names.isdisjoint(own):
            raise refusal(f"a second pending update, beside that for {format_time(update.at)},")
    update = ElementUpdate(at, sets, (issue,) * len(sets))
    schedule, _ = schedule.accept_published(update, issue.said_at, by_name=True)
    schedule = replace(source.schedule_at(at), updates=schedule.updates)
    return replace(draft, changes=changes, after=source.updates.applied(schedule, at))


def _describe(
    wanted: SkyRequest, source: PlanSource, at: Instant, draft: VersionDraft
) -> ElementsAnswer:
    """Return the response that says what a draft does.

    Raises:
        MeshError: The first serious refusal, if nothing at all is accepted.
    """
    unread = set(wanted.orbits.refused if wanted.orbits else ())
    refused = [*draft.bookings.refused, *draft.sites.refused]
    refused.sort(key=lambda entry: entry.code in _HARMLESS)
    serious = [each for each in refused if each.code not in _HARMLESS and each not in unread]
    if serious and not draft.changes:
        first = serious[0]
        place = f"{first.file} line {first.line}" if first.line else ""
        reason = ": ".join(filter(None, (place, first.name, first.reason)))
        blame = MeshError if first.code == "not-entitled" else InputError
        raise blame(first.code, f"nothing is published, and {len(refused):,} refused: {reason}")
    taken = sum(isinstance(each, NewElements | NewEphemeris) for each in draft.changes)
    answer = answer_of(at, taken, refused)
    answer.sky = draft.after.digest
    answer.warnings += wanted.orbits.cautions if wanted.orbits else ()
    answer.warnings += draft.bookings.warnings
    if not draft.changes:
        answer.warnings.append("nothing is published, because nothing would change")
    if draft.sites.older:
        answer.warnings.append(f"older elements replace newer for {some_names(draft.sites.older)}")
    in_use = source.at(at)  # differs from the draft's sky if a version has been set aside
    after = draft.after if draft.changes else in_use.sky
    links = laser_changes(in_use.sky, after, in_use.policy, at)
    answer.effects = _effects(draft, MovedLinks(*links))
    return answer


def _effects(draft: VersionDraft, links: MovedLinks) -> VersionEffects:
    sites = draft.sites
    bookings = draft.bookings
    return VersionEffects(
        added=sites.added,
        changed=sites.changed,
        unchanged=sites.unchanged,
        renamed=sites.renamed,
        retired=sites.retired,
        booked=len(bookings.booked),
        cancelled=len(bookings.cancelled),
        restricted=bookings.restricted,
        released=bookings.released,
        links=links,
    )
