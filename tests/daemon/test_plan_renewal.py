"""A renewed plan still has the passes whose links may be up."""

from contextlib import aclosing
from dataclasses import replace

import pytest
import trio

from meshd.cluster.tolerances import PROMPT
from meshd.core import PlanLoaded
from meshd.daemon import planner
from meshd.daemon.planner import ContactPlanner, plan_source_of
from meshd.host.config import Config
from meshd.orbits.contacts import plan_from_contacts
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.drivers.clocks import SimClock, SimMissionClock
from tests.network.forwarding.spoiled_passes import is_linked, world_with
from tests.orbits.contacts.skies import NOON


@pytest.mark.long
@pytest.mark.parametrize("is_extended", [False, True])
async def test_a_late_pass_outlasts_the_renewal(
    sim_clock: SimClock, monkeypatch: pytest.MonkeyPatch, is_extended: bool
) -> None:
    """The pass should end 30 s before the renewal at 1,200 s, but goes on for two minutes."""
    monkeypatch.setattr(planner, "SMALL", 0)
    source = plan_source_of(Config(constellation="D:550:53:2/1/0"))
    clock = SimMissionClock(sim_clock, NOON)
    async with aclosing(ContactPlanner().ahead(source, clock)) as plans:
        await anext(plans)
        await trio.sleep(1_200)
        if is_extended:
            source.updates.extend(NOON + 2 * HOUR)
        renewed = await anext(plans)
    start = renewed.start - NOON
    spans = [(900, 1_170), (3_000, 3_300)]
    rows = [(1, 0, max(start, a * SECOND), b * SECOND) for a, b in spans if b * SECOND > start]
    window = start, renewed.end - NOON
    plan = plan_from_contacts(["satellite", "ground"], rows, 3 * MILLISECOND, window, ("s", "g"))

    world = world_with([("g", "s", *span) for span in spans], [("g", "s", 1_020, 1_290)])
    world.run_until(20 * MINUTE)
    plan = replace(plan, sky_digest=world.plan.sky_digest)
    for host in world.hosts.values():
        world.inject(host, PlanLoaded(plan))
    world.run_until(1_285 * SECOND)
    assert is_linked(world, "g", "s")
    assert world.node("g").router.is_reachable(world.host("s").id, world.now, PROMPT)
