"""Feeds a daemon's record of passes from its node, and keeps the record across restarts."""

from collections.abc import Iterable, Iterator
from itertools import islice, takewhile

import trio

from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.core import Effect, Event, FrameReceived, LinkLost, LinkReady, PlanLoaded
from meshd.daemon.context import DaemonContext
from meshd.daemon.pass_log import PASSES_MAX, Excuse, PassLog, RecordedPass, SavedPasses
from meshd.daemon.saved_files import SavedFile
from meshd.host.adapters.threads import run_in_thread
from meshd.orbits.contacts.plan import Contact, ContactPlan
from meshd.orbits.sky.timescale import format_time
from meshd.routing.own_contacts import CONTACTS_STEP_NS
from protocols.errors import MALFORMED, MeshError
from protocols.types import MINUTE, Instant, LinkId, NodeId

PASSES_FILE = "passes.json"
"""Name of the file in a daemon's home that holds its record of passes.

The record is not in the store, where a write that finds the disk full would hold up the node.
"""

UPDATE_S = 1.0
"""Interval at which the record is updated while no link changes."""

SAVE_NS = MINUTE
"""Interval of mission time at which the record is saved, and so the most that a crash loses."""


class PassWatch:
    """An observer of a node that gives a `PassLog` the node's links and predicted contacts.

    It uses each plan as it was loaded, so neither outages nor the router's corrections change what
    counts as predicted. Terrestrial links between stations are left out.

    Attributes:
        warnings: What was lacking in the "restore" of the record, and why its "save" fails.
    """

    def __init__(self, context: DaemonContext) -> None:
        tolerance_ns = max(PASS_TOLERANCE_NS, context.node.config.pass_tolerance_ns)
        self.log = PassLog(context.started_at, context.clock.speed, tolerance_ns)
        self.warnings: dict[str, str] = {}
        self._context = context
        self._router = context.node.router
        self._cluster = context.node.cluster
        self._plan: ContactPlan | None = None
        self._links: dict[NodeId, LinkId] = {}
        self._heard_at: dict[LinkId, Instant] = {}
        """The time of the latest frame on each of `_links`, the links in use."""
        self._is_started = False
        self._in_view: frozenset[int] | None = None
        """The sites with an open contact at the latest update in a lattice."""
        self._file = SavedFile(context.home / PASSES_FILE, SavedPasses)

    def start(self, nursery: trio.Nursery, *, is_saved: bool) -> None:
        """Begin to record, before the node's first event. `is_saved` keeps the record on disk."""
        if is_saved:
            self._restore()
        self._is_started = True
        self._context.node.add_observer(self, (FrameReceived, LinkReady, LinkLost, PlanLoaded))
        nursery.start_soon(self._run, is_saved)

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        if type(event) is FrameReceived:  # Nearly all events are, and a `match` is slower.
            if event.link in self._heard_at:
                self._heard_at[event.link] = now
            return []
        match event:
            case LinkReady(link=link, node=node, planned=planned):
                self._heard_at.pop(self._links.get(node, link), None)
                self._links[node] = link
                self._heard_at[link] = now
                self.update(now)
                self.log.on_link_up(node, now, is_standing=not planned)
            case LinkLost(link=lost, node=node) if lost is not None:
                at = self._failed_at(self._heard_at.pop(self._links.pop(node, lost), now), now)
                self.update(max(at, self.log.updated_at))
                self.log.on_link_down(node, at)
            case PlanLoaded(plan=plan):
                self.update(now)
                self._plan = plan
        return []

    def _failed_at(self, heard_at: Instant, now: Instant) -> Instant:
        """Estimate when a link failed that is closed now.

        Silence is noticed only after two heartbeats. The link then failed between its last frame
        and the heartbeat that followed.
        """
        beat_ns = self._context.node.config.beat_ns
        return heard_at + beat_ns // 2 if now - heard_at >= 2 * beat_ns else now

    def next_deadline(self) -> None:
        """Ask the node for no timer, which a replay would not have."""

    def update(self, now: Instant) -> None:
        """Bring the record up to date, from the plan or else from the router's open contacts."""
        if (plan := self._plan) is not None:
            begun = takewhile(lambda c: c.begin <= now + self.log.tolerance_ns, self._planned())
            recent = (contact for contact in begun if contact.finish > self.log.updated_at)
            self.log.update(self._passes(recent, (plan.start, plan.end), now), now)
        elif self._is_started and (peers := self._router.planned_peers(now)).until is not None:
            span = (self.log.updated_at, now + CONTACTS_STEP_NS)
            self.log.update(self._passes(self._open(peers.sites, now), span, now), now)

    def _planned(self) -> tuple[Contact, ...]:
        plan = self._plan
        site = None if plan is None else plan.site_of(self._context.site)
        return () if plan is None or site is None else plan.contacts_of(site)

    def _open(self, sites: Iterable[int], now: Instant) -> Iterator[Contact]:
        """Yield the open contacts with known nodes. A station may have thousands of others.

        A lattice does not tell when a contact began, so that is taken to be when it is first seen.
        """
        router = self._router
        before = self._in_view
        self._in_view = frozenset(sites)
        for node in map(self._cluster.directory.node_at, sorted(self._in_view)):
            if node is not None and (contact := router.contact(node, now)) is not None:
                is_new = before is not None and contact.peer not in before
                yield contact._replace(begin=now if is_new else self.log.updated_at)

    def _passes(
        self, contacts: Iterable[Contact], span: tuple[Instant, Instant], now: Instant
    ) -> Iterator[RecordedPass]:
        """Describe the contacts of a prediction, which are cut off at the ends of its `span`."""
        geometry = self._cluster.geometry
        me = geometry.site_of(self._context.site)
        outages = self._cluster.outages.all_interruptions(geometry.site_of)
        for peer, begin, finish, _ in contacts:
            if geometry.is_ground(me) and geometry.is_ground(peer):
                continue
            is_laser = geometry.is_satellite(me) and geometry.is_satellite(peer)
            node = self._cluster.directory.node_at(peer)
            excuse: Excuse = ""
            if begin > now:
                pass
            elif any(
                each.site in (me, peer)
                and (is_laser or not each.lasers_only)
                and each.begin < min(now, finish)
                and each.finish > max(begin, self.log.updated_at)
                for each in outages
            ):
                excuse = "outage"
            elif node is None or self._context.node.membership.verdict(node) == "left":
                excuse = "no-node"
            name = geometry.names[peer]
            yield RecordedPass(
                name, begin, finish, node or "", excuse, begin > span[0], finish < span[1]
            )

    async def _run(self, is_saved: bool) -> None:
        """Update the record until cancelled, and save it periodically and at the end."""
        clock = self._context.clock
        saved_at = clock.now()
        try:
            while True:
                await trio.sleep(UPDATE_S)
                self.update(now := clock.now())
                if is_saved and now - saved_at >= SAVE_NS:
                    saved_at = now
                    await run_in_thread(self._write, self._saved())
        finally:
            if is_saved:
                self.update(clock.now())
                self._write(self._saved())

    def _saved(self) -> SavedPasses:
        now = self.log.updated_at
        node_at = self._cluster.directory.node_at
        later = (c for c in self._planned() if c.begin > now + self.log.tolerance_ns)
        known = islice((contact for contact in later if node_at(contact.peer)), PASSES_MAX + 1)
        span = (now, now if self._plan is None else self._plan.end)
        return self.log.saved(self._context.site, self._passes(known, span, now), span[1])

    def _write(self, saved: SavedPasses) -> None:
        try:
            self._file.write(saved)
            self.warnings.pop("save", None)
        except MeshError as error:
            self.warnings["save"] = f"a restart will lose recent passes: {error.message}"

    def _restore(self) -> None:
        try:
            saved = self._file.read()
        except (OSError, *MALFORMED) as error:
            lost = f"earlier passes are lost, because {self._file.path} could not be read"
            self.warnings["restore"] = f"{lost}: {error}"
            return
        if saved is None or saved.site != self._context.site:
            return
        self.log.restore(saved, follows_utc=self._context.clock.follows_utc)
        if saved.predicted_until < (now := self._context.started_at):
            span = f"from {format_time(saved.predicted_until)} to {format_time(now)}"
            self.warnings["restore"] = f"no pass is listed {span}: this daemon was not running"
