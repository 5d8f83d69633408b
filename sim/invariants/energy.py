"""Energy: what flows in flows out or is stored, and no work takes a battery below its floor."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from meshd.core import Effect, Event, RunShard, ShardFinished, StopShard
from meshd.power.solar_supply import SolarSupply
from meshd.power.spacecraft import Spacecraft
from protocols import LinkMessage
from protocols.record import Verifier
from protocols.types import MILLISECOND, SECOND, Instant
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, require

LATE_NS = 10 * MILLISECOND
"""A node that was woken later than this cannot have ended a run in time."""


@dataclass(slots=True)
class BatteryModel:
    """The true one, which outlives the node."""

    at: Instant
    charge_j: float
    runs: dict[str, float] = field(default_factory=dict)
    """Watts of what is at work."""
    overdue_j: float = 0.0
    """What has flown since the node should have been woken; until the battery is full again."""
    excused: bool = False
    """Its clock or its rows were wrong; as long."""
    heat_k: float = 0.0
    """What the node was heated to meanwhile: from there it only cools, full or not."""


class EnergyConservation(Invariant):
    """Drains a battery of its own by the shards that are at work, and compares."""

    def __init__(self, reached: Counter[str], verifier: Verifier) -> None:
        super().__init__(reached, verifier)
        self._batteries: dict[int, BatteryModel] = {}

    def after_event(
        self,
        host: Host,
        event: Event,
        message: LinkMessage | None,
        effects: Sequence[Effect],
        local_time: Instant,
    ) -> None:
        craft = host.config.work.craft
        if craft is None:
            return
        assert host.node is not None
        supply = host.node.scheduler.runner.supply
        assert isinstance(supply, SolarSupply)
        battery = self._batteries.setdefault(host.index, BatteryModel(local_time, craft.battery_j))
        _drain(battery, craft, supply, local_time)
        if battery.charge_j >= craft.battery_j:
            battery.excused = False
            battery.overdue_j = 0.0
        if host.deadline is not None and local_time > host.deadline + LATE_NS:
            load_w = craft.bus_w + sum(battery.runs.values())
            battery.overdue_j += load_w / craft.efficiency * (local_time - host.deadline) / SECOND
        battery.excused |= "custody" in host.waived  # its rows are of another day
        battery.excused |= host.clock is not None  # a step of it is time in which nothing was done
        slack = 1e-6 * craft.battery_j
        if not battery.excused:
            least_j = craft.floor_j - slack - battery.overdue_j
            above = not battery.runs or battery.charge_j >= least_j
            require(above, "no work takes a battery below its floor", host.name, battery)
        self._compare(host, supply, battery, slack)
        if isinstance(event, ShardFinished):
            battery.runs.pop(event.run, None)
        for effect in effects:
            if isinstance(effect, RunShard):
                battery.runs[effect.run] = craft.work_w / host.config.work.slots * effect.speed
                self.reached["a hot node was throttled"] += effect.speed < 1
                self.reached["a shard ran in the dark"] += not supply.light().share(local_time)
            elif isinstance(effect, StopShard):
                battery.runs.pop(effect.run, None)
        self.reached["a shard waited for the sun"] += supply.waits

    def _compare(
        self, host: Host, supply: SolarSupply, battery: BatteryModel, slack: float
    ) -> None:
        """What the node believes of itself."""
        state = supply.state
        if state is None:
            return
        if battery.excused or battery.overdue_j > 0:
            battery.heat_k = state.temperature_k
        hot = max(supply.craft.hot_k, battery.heat_k) + 0.1
        cool = not battery.runs or state.temperature_k <= hot
        require(cool, "no work overheats a node", host.name, state)
        battery.heat_k = min(battery.heat_k, state.temperature_k)
        stored = state.charge_j - supply.begun_j
        missing = supply.collected_j - supply.used_j - supply.lost_j - stored
        scale = slack + 1e-9 * supply.collected_j
        require(abs(missing) <= scale, "energy is conserved", host.name, missing, state)
        if state.at == battery.at:
            honest = state.charge_j <= battery.charge_j + slack
            require(honest, "no node believes in more than it has", host.name, state, battery)

    def on_killed(self, host: Host) -> None:
        """Its shards have died with it; the battery goes on."""
        if host.index in self._batteries:
            self._batteries[host.index].runs.clear()


def _drain(battery: BatteryModel, craft: Spacecraft, supply: SolarSupply, now: Instant) -> None:
    """From change to change of the light, as the loads are."""
    light = supply.light()
    load_w = craft.bus_w + sum(battery.runs.values())
    while battery.at < now:
        until = min(now, light.next_change(battery.at) or now)
        spare_j = craft.array_w * light.share(battery.at) - load_w
        spare_j *= (until - battery.at) / SECOND
        change = spare_j * craft.efficiency if spare_j > 0 else spare_j / craft.efficiency
        battery.charge_j = min(craft.battery_j, max(0.0, battery.charge_j + change))
        battery.at = until
    battery.at = now
