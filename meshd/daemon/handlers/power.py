"""Conversion of battery, temperature and sunlight state, and of job receipts, to API types."""

from meshd.daemon.api.schema import PowerReserve, PowerStatus
from meshd.daemon.api.schema.jobs import JobReceipt, ShardReceipt
from meshd.daemon.node_names import NodeNames
from meshd.node.node import Node
from meshd.orbits.sky.timescale import format_time
from meshd.orbits.sunlight import Sunlight
from meshd.scheduler.jobs.states import JobView, ShardView
from meshd.scheduler.power.solar_supply import SolarSupply
from protocols.gpus import GpuUse
from protocols.receipt import read_receipt
from protocols.record import Beacon
from protocols.types import MILLISECOND, Instant, NodeId

J_PER_WH = 3_600
"""Number of joules in a watt-hour."""


def own_supply(node: Node, now: Instant) -> PowerStatus | None:
    """Return this node's battery, temperature and sunlight state, or None on mains power."""
    supply = node.scheduler.runner.supply
    if not isinstance(supply, SolarSupply):
        return None
    craft = supply.craft
    state = supply.view(now)
    sunlit, light_changes_at = _light(supply.light(), now)
    return PowerStatus(
        craft=craft.name,
        charge=round(state.charge_j / craft.battery_j, 4),
        floor=craft.floor,
        temperature_k=round(state.temperature_k, 2),
        speed=craft.speed(state.temperature_k),
        sunlit=sunlit,
        light_changes_at=light_changes_at,
    )


def sunlight_at(node: Node, other: NodeId, now: Instant) -> tuple[bool | None, str | None]:
    """Return whether the node `other` is predicted to be in sunlight, and when that next changes.

    Both values are None if the node is not a satellite with a known orbit.
    """
    site = node.cluster.directory.satellite(other)
    return (None, None) if site is None else _light(node.cluster.geometry.sunlight(site), now)


def _light(light: Sunlight, now: Instant) -> tuple[bool, str | None]:
    change = light.next_change(now)
    return light.share(now) > 0, None if change is None else format_time(change)


def reserve_of(beacon: tuple[Beacon, Instant] | None, now: Instant) -> PowerReserve | None:
    """Return the battery reserve and temperature from a node's load beacon.

    The result is None if there is no beacon, or if the node has ample power and so reports none.
    """
    power = None if beacon is None else beacon[0].power
    if power is None:
        return None
    return PowerReserve(
        charge_above_floor=power.charge / 100,
        temperature_k=power.temperature_k,
        begins_at=format_time(power.begins_at) if power.begins_at > now else None,
    )


def receipt_of(view: JobView, names: NodeNames) -> JobReceipt:
    """Return the signed receipts of a job's results so far, with total time, energy and traffic."""
    signed = (shard for shard in view.shards if shard.row.receipt is not None)
    receipts = [_receipt(shard, view.is_backup(shard.index), names) for shard in signed]
    joules = [receipt.energy_j for receipt in receipts if receipt.energy_j is not None]
    watt_hours = [receipt.battery_wh for receipt in receipts if receipt.battery_wh is not None]
    measured = [receipt.gpu_energy_j for receipt in receipts if receipt.gpu_energy_j is not None]
    return JobReceipt(
        job=view.job,
        name=view.row.spec.name,
        shards=len(view.row.spec.shards),
        receipts=receipts,
        nodes=len({receipt.node for receipt in receipts}),
        replaced=view.replaced,
        wall_ms=round(sum(receipt.wall_ms for receipt in receipts), 3),
        energy_j=sum(joules) if joules else None,
        battery_wh=sum(watt_hours) if watt_hours else None,
        byte_hops=sum(each.input_byte_hops + each.result_byte_hops for each in receipts),
        gpu_energy_j=sum(measured) if measured else None,
    )


def _receipt(shard: ShardView, is_backup: bool, names: NodeNames) -> ShardReceipt:
    signed = shard.row.receipt
    assert signed is not None
    receipt = read_receipt(signed)
    gpu_use = receipt.gpu_use or GpuUse(0)
    return ShardReceipt(
        shard=shard.shard,
        copy=shard.index != shard.shard,
        epoch=receipt.epoch,
        node=receipt.node,
        node_name=names.name_of(receipt.node),
        accelerator=receipt.accelerator,
        ended_at=format_time(receipt.ended_at),
        wall_ms=round(receipt.wall_ns / MILLISECOND, 3),
        energy_j=receipt.energy_j,
        battery_wh=None if receipt.battery_j is None else receipt.battery_j / J_PER_WH,
        output_bytes=receipt.output_bytes,
        input_byte_hops=receipt.input_byte_hops,
        result_byte_hops=shard.row.byte_hops,
        receipt=signed.receipt.hex(),
        signature=signed.signature.hex(),
        backup=is_backup,
        gpus=gpu_use.gpus,
        gpu_energy_j=gpu_use.energy_j,
        gpu_memory_mb=gpu_use.memory_mb,
        gpu_utilization=gpu_use.utilization,
        gpu_temperature_c=gpu_use.temperature_c,
    )
