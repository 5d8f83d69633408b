"""Invariants of the power model: energy is conserved, and work neither drains a battery below its
floor nor overheats a node.
"""

from dataclasses import dataclass, field

from meshd.core import Persist, ReplicaLoadChanged, RunShard, ShardFinished, Started, StopShard
from meshd.node.subscribers import Part
from meshd.orbits.sunlight import Sunlight
from meshd.scheduler.power.solar_supply import CRAFT_ROW, SolarSupply
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.types import MILLISECOND, SECOND, Instant
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive

LATE_NS = 10 * MILLISECOND
"""Timer lateness beyond which a node is not expected to have stopped its shards in time."""

POWER_PARTS = 1 << Part.ROUTER | 1 << Part.SCHEDULER
"""The bit mask of the state machines that know a node's orbit and keep its account of energy."""


@dataclass(slots=True)
class BatteryModel:
    """The checker's reference model of a node's battery, which persists across node crashes."""

    at: Instant
    charge_j: float
    light: Sunlight
    """The sunlight at the node's site, which a restarted node does not know at first."""
    knows_orbit: bool = False
    """Whether `light` is that of an orbit."""
    row: bytes | None = None
    """The power state that the node has last tried to save."""
    runs: dict[str, float] = field(default_factory=dict)
    """Power consumption of each running shard in watts, keyed by run id."""
    replica_w: float = 0.0
    """Power consumption of the node's model replicas in watts."""
    overdue_j: float = 0.0
    """Energy used while the node's timer was overdue, by which the charge may undercut the floor.

    The allowance is reset when the battery is full again.
    """
    excused: bool = False
    """Whether a wrong clock or a lost save suspends the checks of the charge until it is full."""
    heat_k: float = 0.0
    """Temperature in kelvins that the node reached during a fault, tolerated as an upper limit.

    The limit only falls as the node cools. A full battery does not reset it.
    """
    checked: object = field(default=None, repr=False)
    """The node's own power state, an immutable record, when it was last compared with this one."""


class EnergyConservation(Invariant):
    """Checks each node's energy accounting against an independent model of its battery."""

    sees_heartbeats = True

    def __post_init__(self) -> None:
        self._batteries: dict[int, BatteryModel] = {}

    def concerns(self, host: Host) -> bool:
        return host.config.work.craft is not None

    def after_event(self, host: Host, step: Step) -> None:
        craft = host.config.work.craft
        if craft is None:
            return
        supply = host.running.scheduler.runner.supply
        assert isinstance(supply, SolarSupply)
        if not step.parts & POWER_PARTS and self._is_resting(host, supply, step.local_time):
            return
        battery = self._battery_of(host, supply, step.local_time)
        _drain(battery, craft, step.local_time)
        if battery.charge_j >= craft.battery_j:
            battery.excused = False
            battery.overdue_j = 0.0
        if host.deadline is not None and step.local_time > host.deadline + LATE_NS:
            load_w = craft.bus_w + sum(battery.runs.values()) + battery.replica_w
            battery.overdue_j += (
                load_w / craft.efficiency * (step.local_time - host.deadline) / SECOND
            )
        battery.excused |= "custody" in host.waived  # the database was rolled back
        battery.excused |= host.clock is not None  # a clock step is time that never elapsed
        if isinstance(step.event, Started):
            battery.excused |= dict(step.event.rows).get(CRAFT_ROW.prefix) != battery.row
        slack = 1e-6 * craft.battery_j
        least_j = craft.floor_j - slack - battery.overdue_j
        above = not battery.runs or battery.charge_j >= least_j
        above = above or waive(self.reached, Waiver.UNKNOWN_CHARGE, battery.excused)
        require(above, "no work takes a battery below its floor", host.name, battery)
        self._compare(host, supply, battery, slack)
        if isinstance(step.event, ShardFinished):
            battery.runs.pop(step.event.run, None)
        elif isinstance(step.event, ReplicaLoadChanged):
            share = min(1.0, step.event.slots / host.config.work.slots)
            battery.replica_w = (craft.work_w - craft.gpu_w) * share
        for effect in step.effects:
            if isinstance(effect, RunShard) and not effect.beside:
                battery.runs[effect.run] = _power_w(host, craft, effect)
                self.reached["a hot node was throttled"] += effect.speed < 1
                self.reached["a shard ran in the dark"] += not supply.light().share(step.local_time)
            elif isinstance(effect, StopShard):
                battery.runs.pop(effect.run, None)
            elif isinstance(effect, Persist) and effect.key == CRAFT_ROW.prefix:
                battery.row = effect.value
        self.reached["a shard waited for the sun"] += supply.waits

    def _is_resting(self, host: Host, supply: SolarSupply, now: Instant) -> bool:
        """Return whether a node runs nothing, has no fault, and has the state that was checked.

        The reference battery is then advanced at a later event, with the same result.
        """
        battery = self._batteries.get(host.index)
        if battery is None or battery.runs or battery.replica_w:
            return False
        is_late = host.deadline is not None and now > host.deadline + LATE_NS
        has_fault = is_late or host.clock is not None or battery.excused or battery.overdue_j > 0
        return supply.state is battery.checked and not has_fault

    def _battery_of(self, host: Host, supply: SolarSupply, now: Instant) -> BatteryModel:
        """Return a host's reference battery, which begins with its first node's starting charge."""
        battery = self._batteries.get(host.index)
        if battery is None:
            battery = self._batteries[host.index] = BatteryModel(now, -1.0, supply.light())
        if battery.charge_j < 0 or supply.knows_orbit > battery.knows_orbit:
            battery.at = now
            battery.charge_j = supply.view(now).charge_j
        if supply.knows_orbit:
            battery.knows_orbit = True
            battery.light = supply.light()
        return battery

    def _compare(
        self, host: Host, supply: SolarSupply, battery: BatteryModel, slack: float
    ) -> None:
        """Check the node's own power state: its temperature, its energy balance and its charge."""
        state = battery.checked = supply.state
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
        if state.at == battery.at and supply.knows_orbit == battery.knows_orbit:
            honest = state.charge_j <= battery.charge_j + slack + battery.overdue_j
            honest = honest or waive(self.reached, Waiver.UNKNOWN_CHARGE, battery.excused)
            require(honest, "no node overestimates its battery charge", host.name, state, battery)

    def on_killed(self, host: Host) -> None:
        """Remove the load of a crashed node's shards, but keep the charge of its battery."""
        if host.index in self._batteries:
            self._batteries[host.index].runs.clear()
            self._batteries[host.index].replica_w = 0.0


def _power_w(host: Host, craft: Spacecraft, shard: RunShard) -> float:
    """Return the power that a run draws in its slots and on the GPUs that it was granted."""
    power_w = (craft.work_w - craft.gpu_w) / host.config.work.slots * (shard.cores or 1)
    if shard.gpus and host.gpus:
        power_w += host.gpus.each_w * host.gpus.count_of(shard.gpus)
    return power_w * shard.speed


def _drain(battery: BatteryModel, craft: Spacecraft, now: Instant) -> None:
    """Advance the reference battery to `now` under its current load, in steps of constant
    sunlight.
    """
    light = battery.light
    load_w = craft.bus_w + sum(battery.runs.values()) + battery.replica_w
    while battery.at < now:
        until = min(now, light.next_change(battery.at) or now)
        spare_j = craft.array_w * light.share(battery.at) - load_w
        spare_j *= (until - battery.at) / SECOND
        change = spare_j * craft.efficiency if spare_j > 0 else spare_j / craft.efficiency
        battery.charge_j = min(craft.battery_j, max(0.0, battery.charge_j + change))
        battery.at = until
    battery.at = now
