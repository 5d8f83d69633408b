"""Whole nodes of a small lattice under the simulator, with every invariant checked."""

from itertools import pairwise
from random import Random

import pytest

from meshd.core import FindPath, FrameReceived, LivenessHinted, PayloadOffered
from meshd.network.gossip.scope import NEIGHBOURHOOD_TTL_NS
from protocols import LINK
from protocols.bounds import HOP_LIMIT_MAX
from protocols.forward import Hop, RoutedPacket, site_address
from protocols.types import MINUTE, SECOND, NodeId, PacketId
from sim.engine.host import Host
from sim.scenario.actions import Submit
from sim.world import World, post_letter, submit_job
from sim.world_options import WorldOptions
from tests.sim.lattice_worlds import RING, SHELL, best_path, lattice_and_plan, mesh
from tests.sim.sample_worlds import WORKER

pytestmark = pytest.mark.long


def path_taken(world: World, source: str, destination: str) -> list[str]:
    packet = world.send(source, destination)
    world.run_for(3 * SECOND)
    sent = world.recorder.sent[packet]
    assert sent.arrived_at, sent
    return list(sent.path)


def count_searches(world: World) -> list[str]:
    """Return a list that collects the name of every node that searches for a city from now on.

    Searches for satellites are left out, because each roll call needs a path to its aggregators.
    """
    satellites = lattice_and_plan(SHELL)[0].lattice.n_satellites
    searchers: list[str] = []
    search = world.handlers[FindPath]

    def counted(host: Host, request: FindPath) -> None:
        if request.target >= satellites:
            searchers.append(host.name)
        search(host, request)

    world.handlers[FindPath] = counted
    return searchers


@pytest.mark.extended
def test_only_the_source_searches_and_relays_repair_what_it_could_not_know() -> None:
    world = mesh()
    path = best_path()
    assert world.host("Sydney").id not in world.node("London").cluster.directory.members
    searchers = count_searches(world)
    assert path_taken(world, "London", "Sydney") == path
    assert path_taken(world, "Sydney", "London") == path[::-1]
    assert searchers == ["London"]

    world.kill(path[-3])
    repaired = path_taken(world, "London", "Sydney")
    assert repaired[: len(path) - 3] == path[:-3] and path[-3] not in repaired
    assert searchers.count("London") == 1

    world.restart(path[-3])
    world.run_for(40 * SECOND)
    world.check_liveness()


def test_a_dozen_nodes_find_the_only_path_among_sites_that_never_answer() -> None:
    first = best_path()
    detour = best_path(dead=first[2:-2])
    world = mesh(detour)
    assert path_taken(world, "London", "Sydney")[-1] == "Sydney"
    searchers = count_searches(world)
    back = path_taken(world, "Sydney", "London")
    assert len(set(back)) == len(back) and "Sydney" not in searchers


def test_a_liveness_hint_saves_the_detours_and_a_wrong_one_is_ignored() -> None:
    lattice = lattice_and_plan(SHELL)[0].lattice
    detour = best_path(dead=best_path()[2:-2])
    alive = sum(1 << lattice.index_of(name) for name in detour[1:-1]).to_bytes(21, "little")
    for bitmap, is_direct in ((alive, True), (b"", False)):
        world = mesh(detour)
        world.inject(world.host("London"), LivenessHinted(bitmap))
        assert (path_taken(world, "London", "Sydney") == detour) or not is_direct


@pytest.mark.extended
def test_a_packet_travels_more_hops_than_a_flat_mesh_allows() -> None:
    names = lattice_and_plan(RING)[1].names[:70]
    world = mesh(names, RING)
    assert len(path_taken(world, names[0], names[-1])) > HOP_LIMIT_MAX


def test_a_ping_to_a_site_address_introduces_both_ends_in_a_closed_mesh() -> None:
    world = mesh(best_path(), operators=1)
    london = world.host("London")
    sydney = world.host("Sydney")
    address = site_address(lattice_and_plan(SHELL)[0].lattice.index_of("Sydney"))
    packet = world.next_packet_id("London")
    world.inject(london, PayloadOffered(packet, address, "ping", b"", MINUTE))
    world.run_for(SECOND)
    for here, there in ((london, sydney), (sydney, london)):
        assert world.node(here.name).cluster.directory.members[there.id].presence == there.presence
        assert world.node(here.name).trust.operator_of(there.id) is not None


def test_a_job_and_a_letter_reach_a_node_that_the_workers_have_never_heard_of() -> None:
    world = mesh(best_path())
    letter = post_letter(world, "London", "Sydney", b"hello")
    job = submit_job(world, Submit(source="London", sink="Sydney", shards=8, estimate_s=1.0))
    world.run_for(30 * SECOND)
    view = world.job(job)
    assert view is not None and view.row.status.value == "completed"
    assert world.recorder.letters[letter].state == "ok"


def test_a_far_node_is_forgotten_but_can_still_be_addressed_after_a_restart() -> None:
    names = lattice_and_plan(RING)[1].names[:8]
    world = mesh(names, RING)
    first = world.node(names[0])
    near = world.host(names[4])
    far = world.host(names[5])
    assert (
        near.id in first.router.cluster.directory.members
        and far.id not in first.router.cluster.directory.members
    )
    path_taken(world, far.name, names[0])
    assert far.id in first.router.cluster.directory.members
    world.run_for(NEIGHBOURHOOD_TTL_NS + MINUTE)
    assert (
        near.id in first.router.cluster.directory.members
        and far.id not in first.router.cluster.directory.members
    )
    world.kill(names[0])
    world.restart(names[0])
    world.run_for(SECOND)
    assert world.node(names[0]).cluster.directory.site(far.id) == 5


@pytest.mark.extended
def test_a_node_looks_up_a_planned_peer_that_gossip_cannot_introduce() -> None:
    names = lattice_and_plan(SHELL)[1].names[:14]  # one ring
    spec, plan = lattice_and_plan(SHELL)
    world = World(1, plan, physics=WorldOptions(lattice=spec, roster="none"))
    for name in names:
        world.add(name, name, WORKER)
    world.start()
    for a, b in pairwise(names):
        world.connect(a, b)
    world.run_for(30 * SECOND)
    assert world.node(names[0]).neighbours.ready_link(world.host(names[-1]).id) is not None


def test_no_header_that_a_neighbour_makes_up_stops_a_node() -> None:
    path = best_path()
    world = mesh(path, check_invariants=False)
    sender, relay = (world.host(name) for name in path[1:3])
    link = world.node(relay.name).neighbours.ready_link(sender.id)
    assert link is not None
    lattice = lattice_and_plan(SHELL)[0].lattice
    addresses = [site_address(lattice.index_of(name)) for name in path]
    addresses += [*(world.host(name).id for name in path), *map(NodeId, ("@999999", "@01", "x"))]
    rng = Random(1)
    for number in range(400):
        source, destination, target = rng.choices(addresses, k=3)
        visited = [*rng.choices(addresses, k=rng.randrange(3)), sender.id]
        packet = RoutedPacket(
            *(PacketId(f"p{number}"), source, destination, "ping", b"", world.now),
            *(world.now + SECOND, rng.randrange(6), tuple(Hop(n, world.now) for n in visited)),
            dead=tuple(pairwise(rng.choices(addresses, k=rng.randrange(4)))),
            route=tuple(rng.choices(addresses, k=rng.randrange(6))),
            target=target,
        )
        world.inject(relay, FrameReceived(link, LINK.encode(packet)))
    world.run_for(2 * SECOND)
    assert world.recorder.notes["forged-source"] > 0
    assert path_taken(world, "London", "Sydney")[-1] == "Sydney"


def test_the_same_seed_gives_the_same_trace() -> None:
    worlds = [mesh(best_path()) for _ in range(2)]
    for world in worlds:
        path_taken(world, "London", "Sydney")
    assert worlds[0].trace.hash == worlds[1].trace.hash
