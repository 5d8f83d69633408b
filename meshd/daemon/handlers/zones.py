"""Reads the zone summaries of a lattice from its aggregators."""

from collections.abc import Sequence

from meshd.core import ZonesWanted
from meshd.daemon.api.schema.zones import ZoneLoad, ZoneLoads, ZonesRequest
from meshd.daemon.context import DaemonContext
from meshd.scheduler.zones.directory import ANSWER_NS, ZoneSummary
from meshd.scheduler.zones.layout import AGGREGATORS
from protocols.errors import InputError, NotFound
from protocols.types import SECOND


async def read_zones(
    context: DaemonContext, districts: Sequence[int]
) -> dict[int, list[ZoneSummary]]:
    """Return the zone summaries of some districts of the daemon's lattice, by district.

    Cached summaries are returned at once, and refreshed for the next call if they are a round old.
    A district is left out if none of its aggregators answers, which takes six seconds to find out.
    """
    assert context.node.roll_calls is not None
    directory = context.node.roll_calls.directory

    def is_known() -> bool:
        return set(districts) <= set(directory.known(context.clock.now()))

    for _ in range(AGGREGATORS):
        await context.driver.submit(ZonesWanted(tuple(districts)))
        if await context.driver.wait_until(is_known, 1.05 * ANSWER_NS / SECOND):
            break
    found = {each: directory.summaries(each, context.clock.now()) for each in districts}
    return {each: summaries for each, summaries in found.items() if summaries is not None}


class ZonesApi:
    """The handler for `/v1/zones`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context

    async def loads(self, request: ZonesRequest) -> ZoneLoads:
        """List the live satellites and free slots of each zone of a lattice.

        Raises:
            NotFound: "no-sky" if this daemon is not in a lattice, or "unknown-site".
            InputError: "usage" if the named site is a ground station.
        """
        context = self._context
        if context.node.roll_calls is None:
            message = "only a lattice has zones: start this daemon with --constellation spacex-odc"
            raise NotFound("no-sky", f"{message}, or list its nodes with `meshd nodes`")
        geometry = context.node.cluster.geometry
        layout = context.node.roll_calls.directory.layout
        districts: Sequence[int] = range(layout.n_districts)
        if request.satellite:
            site = geometry.index_of(request.satellite)
            if geometry.is_ground(site):
                raise InputError("usage", f"{request.satellite} is in no zone; name a satellite")
            districts = [layout.district_of(site)]
        found = await read_zones(context, districts)
        now = context.clock.now()
        zones = [
            ZoneLoad(
                first=geometry.names[each.sites.start],
                satellites=len(each.sites),
                alive=each.alive,
                slots=each.slots,
                free=each.free,
                queued=each.queued,
                age_s=round((now - each.as_of) / SECOND, 3),
            )
            for summaries in found.values()
            for each in summaries
        ]
        return ZoneLoads(zones, len(districts), len(districts) - len(found))
