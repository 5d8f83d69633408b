"""The simulated operator who publishes versions of the sky under the `heap` driver."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from msgspec import structs

from meshd.core import Publish, SkyVersionsHeld
from meshd.orbits.sky.publication import publish_version
from protocols.sky import SKY_TTL_NS, ListedVersion, SkyManifest
from protocols.types import MINUTE
from sim.engine.blob_store import NoRoomError
from sim.engine.host import Host
from sim.engine.sick_disk import is_sick
from sim.engine.sky_plans import NodePlanners
from sim.scenario.actions import PublishSky
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology, with_truth, with_versions
from sim.scenario.true_sky import PublishedVersion, TimedRequest, TrueSky
from sim.world import World

RETRY_NS = MINUTE
"""Interval at which the operator repeats a publication that its node has not stored."""


class SkyOperator:
    """Performs the action `publish-sky`, and starts the node of each site when the site appears.

    Args:
        add_hosts: Adds a host for each node of a topology that the world lacks.
    """

    def __init__(
        self,
        world: World,
        scenario: Scenario,
        setting: Topology,
        add_hosts: Callable[[Topology], None],
    ) -> None:
        self._world = world
        self._scenario = scenario
        self.setting = setting
        """The topology with all versions that are known so far, to which a script can add."""
        self._add_hosts = add_hosts
        self._planners = NodePlanners(world, world.medium, self._sky.plans, self._sky.first)
        self._asked: list[PublishedVersion] = []
        """The versions whose actions have been performed, in order."""
        self._retrying: set[str] = set()
        """The nodes for which another attempt at a publication is scheduled."""
        asleep = scenario.node.asleep
        self._asleep = select_nodes(setting.names, asleep, "node.asleep") if asleep else ()

    @property
    def _sky(self) -> TrueSky:
        assert self.setting.true_sky is not None
        return self.setting.true_sky

    def attach(self) -> None:
        """Make the world's nodes plan from their own versions. Call this before any starts."""
        world = self._world
        world.planners = self._planners
        world.handlers[SkyVersionsHeld] = self._planners.on_held
        world.absent.update(self._sky.new_sites)

    def publish(self, action: PublishSky) -> None:
        """Publish the version of an action of the timeline, or else draft it first.

        Raises:
            ScenarioError: If `meshd elements` would refuse a script's request.
        """
        world = self._world
        if self._foreseen(action) is None:
            self._extend(TimedRequest(world.now, action))
        published = self._foreseen(action)
        assert published is not None
        self._asked.append(published)
        world.sky_versions.append(published.version)
        world.schedule(max(world.now, published.version.at), self._change_sites, ())
        world.call_after(0, self._begin, world.host(published.version.author))

    def recover(self) -> None:
        """Publish again whatever a fault has erased from its author's disk."""
        for name in dict.fromkeys(each.version.author for each in self._asked):
            self._world.call_after(RETRY_NS, self._begin, self._world.host(name))

    def _foreseen(self, action: PublishSky) -> PublishedVersion | None:
        """Return the version of an action that is due, if the true sky has it already."""
        asked = {each.version.number for each in self._asked}
        for each in self._sky.published:
            is_due = each.version.number not in asked and each.request.at <= self._world.now
            if is_due and structs.replace(each.request.action, source=action.source) == action:
                return each
        return None

    def _extend(self, request: TimedRequest) -> None:
        """Add a script's version to the true sky, with a host for each site that it adds."""
        world = self._world
        setting = with_truth(with_versions(self.setting, [request]), self._scenario, world.seed)
        self.setting = setting = replace(setting, clock_errors_ns=self.setting.clock_errors_ns)
        assert setting.plan is not None
        world.set_plan(setting.plan, setting.truth or setting.plan)
        world.absent.update(name for name in setting.names if name not in world.hosts)
        self._add_hosts(setting)

    def _change_sites(self) -> None:
        """Note which sites the true sky has now, and start the nodes of the new ones.

        Their files have the true sky of this moment, but not the versions that have led to it.
        """
        world = self._world
        since, sky = self._sky.period_at(world.now)
        before = set(world.absent)
        world.absent = world.hosts.keys() - sky.names
        for name in sorted(before - world.absent):
            if not world.host(name).incarnation:
                files = sky.with_links(self._sky.first.booked, ())
                self._planners.files[name] = files, since
                if name not in self._asleep:
                    world.start(name)

    def _begin(self, host: Host) -> None:
        if host.name not in self._retrying:
            self._retrying.add(host.name)
            self._try(host)

    def _try(self, host: Host) -> None:
        """Give a node the first of its versions that it lacks, and look again later."""
        world = self._world
        manifest = host.node.sky.manifest_of(host.id) if host.node else None
        listed = manifest.versions if manifest else ()
        newest = max((each.issued_at for each in listed), default=0)
        own = (each for each in self._asked if each.version.author == host.name)
        missing = next((each for each in own if each.version.issued_at > newest), None)
        if missing is None or host.name in world.destroyed:
            self._retrying.remove(host.name)
            return
        can_store = not (host.blobs.full or is_sick(host.disk.sickness))
        if host.node is not None and host.backlog is None and can_store:
            with suppress(NoRoomError):
                self._hand_over(host, listed, missing)
        world.call_after(RETRY_NS, self._try, host)

    def _hand_over(
        self, host: Host, listed: tuple[ListedVersion, ...], published: PublishedVersion
    ) -> None:
        """Store the blobs of a node's next manifest there, and make it gossip that manifest."""
        world = self._world
        version = published.version
        held = self._planners.versions_of(host)
        made = publish_version(
            host.id, listed, held, published.changes, version.at, version.issued_at
        )
        for data in made.blobs.values():
            world.store(host.name, data)
        manifest = SkyManifest(made.versions, host.running.trust.policy.certificate)
        world.inject(host, Publish(manifest, SKY_TTL_NS))
