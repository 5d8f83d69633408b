"""Publishes and lists files in a simulated mesh, and submits jobs that take them."""

import pytest

from meshd.core import FilePublished, FilesWanted, PayloadOffered
from meshd.network.courier import Courier
from meshd.orbits.contacts import plan_from_contacts
from protocols.cid import cid_of
from protocols.files import FileChanges, ListFiles, PublishedFile
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import HOUR, MINUTE, SECOND, JobId
from sim.world import World
from tests.sim.sample_worlds import LIGHT, START, WORKER


def publish(world: World, node: str, name: str, data: bytes = b"") -> None:
    data = data or name.encode()
    world.inject(world.host(node), FilePublished(name, world.store(node, data), len(data)))


def listed(world: World, at: str, of: str) -> dict[str, PublishedFile]:
    listing = world.node(at).listings.view().get(world.host(of).id)
    return listing.table.files if listing else {}


def own(world: World, node: str) -> dict[str, PublishedFile]:
    return {file.name: file for file in world.node(node).files.view()}


def passes() -> World:
    """Return a station and a satellite that are in contact for one minute in every 95."""
    rows = [(0, 1, START + n * 95 * MINUTE, START + (n * 95 + 1) * MINUTE) for n in range(8)]
    plan = plan_from_contacts(["satellite", "ground"], rows, LIGHT, (START, START + 12 * HOUR))
    world = World(1, plan)
    world.add("sat", plan.names[0], WORKER)
    world.add("ground", plan.names[1], WORKER)
    world.start()
    world.run_for(5 * SECOND)
    world.inject(world.host("ground"), FilesWanted())
    return world


@pytest.fixture
def sent(monkeypatch) -> list[PayloadOffered]:
    """Collect the requests and replies about files that any node sends."""
    offers: list[PayloadOffered] = []
    send = Courier.send

    def noted(courier, node, message, *times):
        offer = send(courier, node, message, *times)
        if isinstance(message, ListFiles | FileChanges):
            offers.append(offer)
        return offer

    monkeypatch.setattr(Courier, "send", noted)
    return offers


PICTURE = bytes(range(256)) * 400


def submit_held(
    world: World,
    at: str,
    holder: str,
    *nodes: str,
    deadline_s: float = 600,
    size: int = len(PICTURE),
) -> JobId:
    """Submit a job whose one shard takes `PICTURE` from `holder`, and runs on one of `nodes`."""
    shard = ShardSpec(cid_of(PICTURE), held_by=world.host(holder).id, input_bytes=size)
    placement = PlacementSpec(nodes=tuple(world.host(name).id for name in nodes))
    spec = JobSpec("filter", "onnx", (shard,), placement=placement, deadline_s=deadline_s)
    return world.submit(at, spec)
