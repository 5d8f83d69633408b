"""The state machine that fetches the versions of the sky, and tells the driver which to use."""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.core import (
    BlobDamaged,
    BlobFailed,
    BlobStored,
    BlobWanted,
    Effect,
    Event,
    HeldVersion,
    LinkReady,
    Note,
    OwnerKind,
    Persist,
    Publish,
    SkyStatementAccepted,
    SkyVersionsHeld,
    Started,
    TimerFired,
)
from meshd.core.trust.trust import Trust
from meshd.network.blobs.blobs import Blobs
from meshd.network.sky.manifests import (
    ADOPTED_ROW,
    AUTHORS_MAX,
    SKY_BYTES_MAX,
    AcceptedManifest,
    beyond_bounds,
)
from meshd.network.sky.sources import NOTHING_HELD, Holders, SkyDownload
from meshd.routing.router import Router
from protocols.errors import MeshError, ProtocolError
from protocols.sky import HOLDINGS_MAX, SKY_TTL_NS, SkyHoldings, SkyManifest
from protocols.types import HOUR, MINUTE, SECOND, Cid, Instant, NodeId

SKY_PRIORITY = 100
"""Priority of the fetches of versions, above that of any job's inputs and results."""

FETCH_PATIENCE_NS = MINUTE
"""Time in contact without a piece after which the fetch of a version fails."""

SKY_RETRY = Backoff(2 * SECOND, 5 * MINUTE)
"""Delays before the failed fetch of a version is retried."""

STALLED_FAILURES = 3
"""Number of failed attempts after which a node tells others not to wait for it."""

REVIEW_NS = 30 * SECOND
"""Interval at which a node that lacks a version chooses its source anew."""

GATHER_NS = SECOND
"""Time for which the reports of distant nodes are collected before the source is chosen anew."""

HOLDINGS_TTL_NS = 30 * 24 * HOUR
"""Time to live of a node's report of its holdings, which gossip renews."""


@dataclass(frozen=True, slots=True)
class NodeBehind:
    """A member of the mesh that does not use the newest manifests that this node knows."""

    node: NodeId
    lacks: tuple[HeldVersion, ...]
    """The versions that it lacks, earliest first. There are none if it only missed a withdrawal."""
    is_in_effect: bool
    """Whether one of those versions is already in effect, so that the node's plan differs."""


class SkyVersions:
    """State machine that fetches and pins the blobs of each author's newest manifest of the sky.

    It adopts a manifest only once all of its blobs are stored. Until then the author's earlier
    manifest stays in use, also after a restart.
    """

    def __init__(
        self,
        me: NodeId,
        router: Router,
        cluster: Cluster,
        trust: Trust,
        blobs: Blobs,
        is_neighbour: Callable[[NodeId], bool],
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._trust = trust
        self._blobs = blobs
        self._pins = blobs.pins
        self._is_neighbour = is_neighbour
        self._holders = Holders(me, router, cluster, is_neighbour)
        self._newest: dict[NodeId, AcceptedManifest] = {}
        self._adopted: dict[NodeId, AcceptedManifest] = {}
        self._refused: dict[NodeId, int] = {}
        """The limit that the newest manifest exceeds, for each author that is beyond the bounds."""
        self._downloads: dict[NodeId, SkyDownload] = {}
        self._fetching: dict[Cid, NodeId] = {}
        """The source of each blob for which this machine has a `BlobWanted` outstanding."""
        self._held: tuple[HeldVersion, ...] = ()
        self._report = NOTHING_HELD
        self._has_reported = False
        self._review_at: Instant | None = None
        self._is_started = False

    # --- queries ----------------------------------------------------------------------------------

    def held(self) -> tuple[HeldVersion, ...]:
        """Return the versions in use, as in the latest `SkyVersionsHeld`."""
        return self._held

    def manifest_of(self, author: NodeId) -> SkyManifest | None:
        """Return an author's newest manifest, even if its blobs are still being fetched."""
        newest = self._newest.get(author)
        return newest.manifest if newest else None

    def awaited(self) -> tuple[HeldVersion, ...]:
        """Return the listed versions whose blobs this node has yet to fetch."""
        versions = (each for wanted in self._wanted() for each in _versions_of(wanted))
        return tuple(each for each in versions if each.listed.cid not in self._pins)

    def behind(self, now: Instant) -> tuple[NodeBehind, ...]:
        """Return the members, sorted by id, that lack a version which this node holds or awaits.

        This node is among them while it is fetching, and so are nodes of earlier releases, which
        report nothing. Members that are gone are left out.
        """
        wanted = self._wanted()
        directory = self._cluster.directory
        nodes = sorted(directory.members) if wanted else []
        found = (self._lag_of(node, wanted, now) for node in nodes if not directory.is_gone(node))
        return tuple(each for each in found if each is not None)

    def _lag_of(
        self, node: NodeId, manifests: list[AcceptedManifest], now: Instant
    ) -> NodeBehind | None:
        report = self._report if node == self._me else self._holders.reports.get(node, NOTHING_HELD)
        by_author = {each.author: each for each in report.manifests}
        lacks: list[HeldVersion] = []
        is_outdated = False
        for wanted in manifests:
            held = by_author.get(wanted.summary.author)
            if held is None:
                lacks += _versions_of(wanted)
            elif held.mark != wanted.summary.mark and held.issued_at <= wanted.issued_at:
                is_outdated = True
                lacks += (v for v in _versions_of(wanted) if v.listed.issued_at > held.issued_at)
        if not (lacks or is_outdated):
            return None
        lacks.sort(key=lambda each: each.listed.at)
        return NodeBehind(node, tuple(lacks), any(each.listed.at <= now for each in lacks))

    def check_room(self, author: NodeId, manifest: SkyManifest, now: Instant) -> None:
        """Check that a manifest that is about to be published keeps all authors within the bounds.

        Raises:
            MeshError: "sky-versions-full" if it or another manifest would no longer be used, or the
                error with which nodes refuse its author.
        """
        authority = self._trust.sky_authority(author, manifest.certificate, now)
        after = self._newest | {author: AcceptedManifest(author, manifest, now, authority)}
        if beyond_bounds(after.values()).keys() - (self._refused.keys() - {author}):
            message = (
                f"the versions of the sky of one operator, or of an open mesh, may come from "
                f"{AUTHORS_MAX} authors and have {SKY_BYTES_MAX >> 20} MiB; publish from a node "
                "that has published before, or withdraw pending versions"
            )
            raise MeshError("sky-versions-full", message)

    def _wanted(self) -> list[AcceptedManifest]:
        """Return the newest manifests that are within the bounds, sorted by author."""
        return [self._newest[each] for each in sorted(self._newest) if each not in self._refused]

    # --- events -----------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case BlobStored() if self._downloads:
                return self._on_stored(event, now)
            case LinkReady() if self._downloads:
                for download in self._downloads.values():  # a pass may end before the backoff
                    download.retry_at = 0
                return self._update(now)
            case BlobFailed(cid=cid, code=code) if cid in self._fetching:
                return self._on_failed(cid, code, now)
            case SkyStatementAccepted():
                return self._on_statement(event, now)
            case BlobDamaged(cid=cid):
                # Rows are committed in order, which keeps the notifications in order.
                rows = [_row(each) for each in self._adopted.values() if cid in each.sizes]
                return [*rows, *self._update(now)]
            case Started():
                return self._start(event, now)
            case TimerFired():
                return self._update(now)
            case _:
                return []

    def next_deadline(self) -> Instant | None:
        return self._review_at

    def _start(self, started: Started, now: Instant) -> list[Effect]:
        """Restore the manifests in use. Gossip has already reported the newest ones."""
        self._is_started = True
        effects: list[Effect] = []
        for key, value in started.rows:
            if key.startswith(ADOPTED_ROW.prefix):
                author = NodeId(key.removeprefix(ADOPTED_ROW.prefix))
                try:
                    self._adopted[author] = self._accepted(author, *ADOPTED_ROW.decode(value))
                except ProtocolError as error:
                    effects += [Persist(key, None), _dropped(author, error.code)]
        self._newest = self._adopted | self._newest
        return effects + self._on_manifests_changed(now) if self._newest else effects

    def _accepted(
        self, author: NodeId, manifest: SkyManifest, issued_at: Instant
    ) -> AcceptedManifest:
        authority = self._trust.sky_authority(author, manifest.certificate, issued_at)
        return AcceptedManifest(author, manifest, issued_at, authority)

    def _on_statement(self, event: SkyStatementAccepted, now: Instant) -> list[Effect]:
        author = event.author
        match event.body:
            case SkyHoldings() as report:
                return self._on_report(author, report, now)
            case SkyManifest() if self._router.gossip_hops is not None:
                return [_dropped(author, "no-plan")]
            case SkyManifest() as manifest:
                try:
                    self._newest[author] = self._accepted(author, manifest, event.issued_at)
                except ProtocolError as error:
                    return [_dropped(author, error.code)]
                if download := self._downloads.get(author):
                    self._downloads[author] = SkyDownload(download.source)
                return self._on_manifests_changed(now)
            case _:
                return self._drop_revoked() + self._on_manifests_changed(now)

    def _on_report(self, node: NodeId, report: SkyHoldings, now: Instant) -> list[Effect]:
        if node == self._me:  # it may be from before a restart
            is_current = self._has_reported and report == self._report
            return [] if is_current else [self._publish_report()]
        self._holders.reports[node] = report
        if self._downloads and self._is_neighbour(node):
            return self._update(now)
        if self._downloads:
            self._review_by(now + GATHER_NS)
        return []

    def _drop_revoked(self) -> list[Effect]:
        """Forget the manifests whose certificates have been revoked."""
        effects: list[Effect] = []
        for author, newest in sorted(self._newest.items()):
            code = self._refusal(newest)
            if code:
                del self._newest[author]
                effects.append(_dropped(author, code))
            adopted = self._adopted.get(author)
            if adopted is not None and (code or self._refusal(adopted)):
                del self._adopted[author]
                effects.append(Persist(ADOPTED_ROW.prefix + author, None))
        return effects

    def _refusal(self, accepted: AcceptedManifest) -> str:
        try:
            self._accepted(accepted.author, accepted.manifest, accepted.issued_at)
        except ProtocolError as error:
            return error.code
        return ""

    def _on_manifests_changed(self, now: Instant) -> list[Effect]:
        """Apply the bounds to the newest manifests, and fetch or adopt those within them."""
        if not self._is_started:
            return []
        effects: list[Effect] = []
        refused = beyond_bounds(self._newest.values())
        for author, limit in refused.items():
            if author not in self._refused:
                effects.append(Note("sky-versions-full", {"author": author, "max": limit}))
            if self._adopted.pop(author, None):
                effects.append(Persist(ADOPTED_ROW.prefix + author, None))
        self._refused = refused
        return [*effects, *self._update(now), *self._renew_certificate(now)]

    def _renew_certificate(self, now: Instant) -> list[Effect]:
        """Republish this node's manifest with its new certificate, if that has the same authority.

        The operator can then revoke the old certificate without reverting the sky.
        """
        own = self._newest.get(self._me)
        certificate = self._trust.policy.certificate
        if own is None or self._trust.policy.open or own.manifest.certificate == certificate:
            return []
        try:
            authority = self._trust.sky_authority(self._me, certificate, now)
        except ProtocolError:
            return []
        renewed = replace(own.manifest, certificate=certificate)
        is_newer = now > own.issued_at and authority == own.authority
        return [Publish(renewed, SKY_TTL_NS)] if is_newer else []

    def _on_stored(self, stored: BlobStored, now: Instant) -> list[Effect]:
        """Use a stored blob, unless it evades the bounds by being larger than its listing."""
        author = self._author_needing(stored.cid)
        if author is None:
            return []
        is_held = bool(self._blobs.holds.keys(OwnerKind.SKY, stored.cid))
        was_accepted = is_held and stored.cid not in self._fetching
        if was_accepted or stored.size <= self._newest[author].sizes[stored.cid]:
            return self._update(now)
        del self._newest[author]
        self._newest = self._adopted | self._newest
        return [_dropped(author, "bad-version"), *self._on_manifests_changed(now)]

    def _on_failed(self, cid: Cid, code: str, now: Instant) -> list[Effect]:
        """Back off after a failed fetch. Fetches that fail together count as one attempt."""
        source = self._fetching.pop(cid)
        self._review_by(now + GATHER_NS)
        author = self._author_needing(cid)
        download = self._downloads.get(author) if author else None
        if author is None or download is None or now < download.retry_at:
            return []
        download.retry_at = now + SKY_RETRY.delay_ns(download.attempts)
        download.attempts += 1
        download.failures[source] += 1
        return [Note("sky-fetch-failed", {"author": author, "node": source, "code": code})]

    def _author_needing(self, cid: Cid) -> NodeId | None:
        return next((each.author for each in self._wanted() if cid in each.sizes), None)

    def _review_by(self, at: Instant) -> None:
        self._review_at = at if self._review_at is None else min(self._review_at, at)

    # --- reconciliation ---------------------------------------------------------------------------

    def _update(self, now: Instant) -> list[Effect]:
        """Bring the holds, the manifests in use, the fetches and this node's report up to date."""
        wanted = self._wanted()
        effects: list[Effect] = []
        for each in wanted:
            if self._is_whole(each) and self._adopted.get(each.author) != each:
                self._adopted[each.author] = each
                effects.append(_row(each))
        adopted = [self._adopted[author] for author in sorted(self._adopted)]
        versions = (version for each in adopted for version in _versions_of(each))
        held = tuple(each for each in versions if each.listed.cid in self._pins)
        if held != self._held:
            self._held = held
            effects.append(SkyVersionsHeld(held))
        effects += self._fetch([each for each in wanted if not self._is_whole(each)], now)
        stored = (cid for each in (*adopted, *wanted) for cid in each.sizes if cid in self._pins)
        self._blobs.holds.declare(OwnerKind.SKY, "", (*stored, *self._fetching))
        report = self._new_report(adopted, now)
        if report != self._report:
            self._report = report
            effects.append(self._publish_report())
        return effects

    def _publish_report(self) -> Publish:
        self._has_reported = True
        return Publish(self._report, HOLDINGS_TTL_NS)

    def _is_whole(self, accepted: AcceptedManifest) -> bool:
        return all(cid in self._pins for cid in accepted.sizes)

    def _fetch(self, incomplete: list[AcceptedManifest], now: Instant) -> list[Effect]:
        """Start, move and stop fetches, so that each missing blob comes from the best source."""
        self._review_at = now + REVIEW_NS if incomplete else None
        self._downloads = {
            each.author: self._downloads.get(each.author) or SkyDownload() for each in incomplete
        }
        sources: dict[Cid, NodeId] = {}
        for each in incomplete:
            download = self._downloads[each.author]
            missing = [cid for cid in each.sizes if cid not in self._pins]
            if now < download.retry_at:
                self._review_by(download.retry_at)
                sources |= {cid: self._fetching[cid] for cid in missing if cid in self._fetching}
                continue
            size = sum(each.sizes[cid] for cid in missing)
            self._note_progress(download, missing, size)
            latest = max(each.manifest.versions, key=lambda version: version.issued_at)
            holders = self._holders.of(each.summary, is_publisher=latest.cid in self._pins)
            since = self._report.uplink_since
            download.source = self._holders.choose(holders, size, download, since, now)
            if download.source is not None:
                sources |= dict.fromkeys(missing, download.source)
        kind = OwnerKind.SKY  # Every node may read every version, so all are one tenant's.
        effects: list[Effect] = [
            BlobWanted(cid, source, FETCH_PATIENCE_NS, SKY_PRIORITY, owner=kind, tenant="sky")
            for cid, source in sources.items()
            if self._fetching.get(cid) != source
        ]
        self._fetching = sources
        return effects

    def _note_progress(self, download: SkyDownload, missing: list[Cid], size: int) -> None:
        """Reset the backoff of a download that has got further than ever before."""
        fetches = filter(None, map(self._blobs.progress, missing))
        missing_bytes = size - sum(each.received_bytes for each in fetches)
        if missing_bytes < download.missing_bytes:
            download.missing_bytes = missing_bytes
            download.attempts = 0

    def _new_report(self, adopted: list[AcceptedManifest], now: Instant) -> SkyHoldings:
        whole = tuple(each.summary for each in adopted if each.sizes and self._is_whole(each))
        downloads = self._downloads.values()
        is_stalled = any(each.attempts >= STALLED_FAILURES for each in downloads)
        is_uplink = any(each.source and self._holders.is_uplink(each.source) for each in downloads)
        since = (self._report.uplink_since or now) if is_uplink and not is_stalled else 0
        return SkyHoldings(whole[:HOLDINGS_MAX], since, is_stalled)


def _versions_of(accepted: AcceptedManifest) -> list[HeldVersion]:
    versions = accepted.manifest.versions
    return [HeldVersion(accepted.author, *accepted.authority, each) for each in versions]


def _row(accepted: AcceptedManifest) -> Persist:
    return Persist(ADOPTED_ROW.prefix + accepted.author, accepted.row)


def _dropped(author: NodeId, code: str) -> Note:
    return Note("sky-versions-dropped", {"author": author, "code": code})
