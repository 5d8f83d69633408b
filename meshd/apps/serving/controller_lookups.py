"""The pings by which a controller meets the nodes at its places, if gossip does not reach them.

A ping and its reply each carry their source's presence. The controller thus learns of satellites
that can host a replica, and a ground station at one of its places learns the model's name.
"""

from random import Random

from meshd.apps.serving.logic.controller import ModelController
from meshd.daemon.context import DaemonContext
from meshd.scheduler.zones.scout import Scout
from protocols.packet_labels import PacketLabel
from protocols.types import SECOND, Instant

ANNOUNCE_NS = 20 * SECOND
"""Real time between two pings from a controller to each ground station at its places."""


class ControllerLookups:
    """Sends the lookups of all controllers that run on one daemon."""

    def __init__(self, context: DaemonContext) -> None:
        node = context.node
        zones = node.roll_calls.directory if node.roll_calls else None
        self._context = context
        self._scout = Scout(
            context.me, PacketLabel.MODEL_SCOUT, node.router, node.cluster, zones, Random(0)
        )
        self._announce_at: dict[int, Instant] = {}
        """The time at which each model, by its id, is next announced."""

    def send(self, controller: ModelController) -> None:
        """Send the lookups that are due for one model."""
        now = self._context.clock.now()
        lookups = self._scout.ping(self._stations_due(controller, now), now)
        for purpose, wanted in controller.searches(now):
            lookups += self._scout.look_up(wanted, now, purpose)
        for lookup in lookups:
            self._context.driver.post(lookup)

    def _stations_due(self, controller: ModelController, now: Instant) -> list[int]:
        """Return the ground stations at a model's places, if it is time to announce it to them."""
        router = self._context.node.router
        cluster = self._context.node.cluster
        source = self._context.plan_source
        model = controller.deployment.spec.id
        self._announce_at = {each: at for each, at in self._announce_at.items() if at > now}
        if router.gossip_hops is None or source is None or model in self._announce_at:
            return []
        self._announce_at[model] = now + cluster.pace.stretch(ANNOUNCE_NS)
        own = cluster.directory.site(self._context.me)
        stations = [s for s in range(source.sky.n_satellites, source.sky.n_sites) if s != own]
        regions = (place.region for place in controller.deployment.places if place.region)
        inside = (cluster.geometry.sites_inside([region], stations, [now]) for region in regions)
        return sorted(set().union(*inside))
