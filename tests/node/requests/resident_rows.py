"""The rows of the requests about resident programs."""

from msgspec import msgpack
from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import NodeCondition
from meshd.core.residents import RemoveResident, StartResident, StopResident
from meshd.node.requests import residents
from meshd.scheduler.residents import origin
from meshd.scheduler.residents.member import ResidentMember
from protocols.jobspec import JobSpec, PlacementSpec, ResidentSpec, ShardSpec
from tests.node.requests.job_calls import submit
from tests.node.requests.job_rows import FULL_DISK
from tests.node.requests.request_table import done, row

SPEC = JobSpec("x", "command", (ShardSpec(command=("sleep", "50")),), resident=ResidentSpec())


async def start(mesh, name="x", *, at="a", on="a", updates=False, spec=SPEC, dry_run=False):
    nodes = (mesh.id_of(on),)
    body = StartResident(name, msgpack.encode(spec), nodes, (on,), updates, is_dry_run=dry_run)
    keys = {"spec": spec, "nodes": [on], "dry_run": dry_run}
    if updates:
        return await mesh.ask(at, body, f"/residents/{name}/update", keys)
    return await mesh.ask(at, body, "/residents", {"name": name, **keys})


async def start_from_b(mesh):
    done(await start(mesh, at="b"))
    await mesh.until(lambda: list(mesh.node("a").residents.member.installed()))


@row("bad-job", "only a resident program can have")
async def job_that_is_resident(mesh):
    return await submit(mesh, resident=ResidentSpec())


@row("disk-full", "no room")
async def resident_on_a_full_disk(mesh):
    mesh.assume(store_refusal=FULL_DISK)
    return await start(mesh)


@row("no-candidates", "must be upgraded; until then, leave it out")
async def resident_on_a_node_that_is_too_old(mesh):
    mesh.patch(Cluster, "obstacle", lambda *_: NodeCondition.TOO_OLD)
    return await start(mesh)


@row("bad-job", "runs on 1 to 0 nodes")
async def resident_on_too_many_nodes(mesh):
    mesh.patch(residents, "NODES_MAX", 0)
    return await start(mesh)


@row("bad-job", "is not a valid name of a service")
async def resident_that_asks_a_service_with_an_invalid_name(mesh):
    return await start(mesh, spec=replace(SPEC, resident=ResidentSpec(services=("a b",))))


@row("no-candidates", "b cannot run this resident program", "ab", b={"allow_command": False})
async def resident_on_a_node_without_commands(mesh):
    return await start(mesh, on="b")


@row("resident-exists", "meshd resident update x")
async def resident_that_exists(mesh):
    done(await start(mesh))
    return await start(mesh)


@row("resident-exists", "meshd resident update x")
async def dry_run_of_a_resident_that_exists(mesh):
    done(await start(mesh))
    return await start(mesh, dry_run=True)


@row("ok", "")
async def resident_after_its_dry_run(mesh):
    done(await start(mesh, dry_run=True))
    return await start(mesh)


@row(
    "resident-exists",
    "for another node; choose another name, or use: meshd resident run x --take-over",
    "ab",
)
async def resident_with_a_namesake_from_another_node(mesh):
    await start_from_b(mesh)
    return await start(mesh)


@row("resident-full", "meshd resident rm NAME")
async def too_many_residents_of_one_origin(mesh):
    mesh.patch(origin, "PROGRAMS_MAX", 0)
    return await start(mesh)


@row("resident-full", "meshd resident stop NAME")
async def too_many_residents_on_one_node(mesh):
    mesh.patch(residents, "RESIDENTS_MAX", 0)
    return await start(mesh)


@row("unknown-resident", "x was started by b; update it there", "ab")
async def update_of_a_resident_from_another_node(mesh):
    await start_from_b(mesh)
    return await start(mesh, updates=True)


@row("unknown-resident", "this node has no copy")
async def local_stop_without_a_copy(mesh):
    return await mesh.ask("a", StopResident("x", True), "/residents/x/stop", {"here": True})


async def take_out(mesh, node, *, here=False):
    body = StopResident("x", here, (mesh.id_of(node),))
    return await mesh.ask("a", body, "/residents/x/stop", {"here": here, "nodes": [node]})


@row("usage", "takes no --on")
async def local_stop_of_some_nodes(mesh):
    done(await start(mesh))
    return await take_out(mesh, "a", here=True)


@row("unknown-resident", "x was started by b; take nodes out there", "ab")
async def taking_a_node_out_of_a_resident_from_another_node(mesh):
    await start_from_b(mesh)
    return await take_out(mesh, "a")


@row("unknown-node", "x does not run on b", "ab")
async def taking_out_a_node_without_the_resident(mesh):
    done(await start(mesh))
    return await take_out(mesh, "b")


@row("unknown-resident", "every node of x has been taken out")
async def update_of_a_resident_without_nodes(mesh):
    done(await start(mesh))
    done(await take_out(mesh, "a"))
    body = StartResident("x", msgpack.encode(SPEC), (), updates=True)
    return await mesh.ask("a", body, "/residents/x/update", {"spec": SPEC})


@row("not-finished", "stop it first")
async def removal_of_a_running_resident(mesh):
    done(await start(mesh))
    return await mesh.ask("a", RemoveResident("x"), "/residents/x/remove", {})


async def exec_on(mesh, node):
    placement = PlacementSpec(nodes=(mesh.id_of(node),))
    return await submit(mesh, beside="x", placement=placement, guardians=1, retries=0)


@row("unknown-resident", "only b, which has started x", "ab")
async def exec_beside_a_resident_from_another_node(mesh):
    await start_from_b(mesh)
    return await exec_on(mesh, "a")


@row("unknown-resident", "x is not on b", "ab")
async def exec_on_a_node_without_the_resident(mesh):
    done(await start(mesh))
    return await exec_on(mesh, "b")


@row("unknown-resident", "x has been removed", "ab")
async def exec_beside_a_resident_that_is_being_removed(mesh):
    mesh.patch(ResidentMember, "on_order", lambda *_: [])
    done(await start(mesh, on="b"))
    done(await mesh.ask("a", StopResident("x"), "/residents/x/stop", {}))
    done(await mesh.ask("a", RemoveResident("x"), "/residents/x/remove", {}))
    return await exec_on(mesh, "b")


@row("no-candidates", "must be upgraded; until then, leave it out")
async def exec_on_a_node_that_is_too_old(mesh):
    done(await start(mesh))
    mesh.patch(Cluster, "obstacle", lambda *_: NodeCondition.TOO_OLD)
    return await exec_on(mesh, "a")
