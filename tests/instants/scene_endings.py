"""When a scene has settled, and what its user must then find.

The simulator's invariants allow for any number of faults. After a single one more is promised, so
the checks here come on top of them, and no waiver applies to these.
"""

from collections import Counter
from collections.abc import Iterator

from meshd.node.node import Node
from meshd.orbits.sky import parse_duration
from meshd.scheduler.jobs.states import JobStatus
from protocols.types import MILLISECOND, NodeId
from sim.drivers.heap.discrete_event import NodeMesh
from sim.history.entries import PostLetter, ReceiveLetter
from sim.history.operations import Operations
from sim.invariants.invariant import require
from sim.invariants.leftovers import owner_counts, roots_of
from sim.invariants.liveness import living_hosts
from sim.invariants.waivers import waivers_in
from sim.outcomes.recorder import JobLog
from sim.scenario.actions import Post, Publish, Standing
from sim.scenario.schema import Scenario
from sim.world import World

DOWN_NS = 1_010 * MILLISECOND
"""Time after a crash in which a node stores no file: its restart and its first commits."""


def is_busy(world: World) -> bool:
    """Return whether any node still has work, other than what waits for a destroyed node."""
    gone = {world.host(name).id for name in world.destroyed}
    views = filter(None, map(world.job, world.recorder.jobs))
    if any(view.row.status is JobStatus.RUNNING for view in views):
        return True
    return any(any(_open_work(host.running, gone)) for host in living_hosts(world))


def _open_work(node: Node, gone: set[NodeId]) -> Iterator[object]:
    """Yield a true value for each kind of work that a node has not finished."""
    yield node.scheduler.runner.held
    yield node.scheduler.sink.expected
    yield node.blobs.view()
    yield node.publications.next_deadline()
    yield +Counter(owner_counts(node)) != roots_of(node)
    yield from (each.packet.destination not in gone for each in node.forwarder.view())
    yield from (each.posted.destination not in gone for each in node.letters.outbox.view())
    yield from (duty.tasks for duty in node.standing_member.view() if duty.row.origin not in gone)


def checked_outcome(mesh: NodeMesh, scenario: Scenario) -> str:
    """Describe how a scene has ended, with the waivers that the invariants have needed.

    Raises:
        Violation: If that is less than is promised after one fault.
    """
    world = mesh.world
    assert world.checker is not None
    parts = [_job(world, log) for log in world.recorder.jobs.values()]
    if any(isinstance(action, Post) for action in scenario.timeline):
        parts.append(_letters(mesh))
    parts += [_standing(world, scenario)] if world.recorder.standing else []
    waivers = sorted(name for name, count in waivers_in(world.checker.reached).items() if count)
    require(bool(world.disk_faults) or not waivers, "a temporary fault needs no waiver", *waivers)
    shown = (name for name in waivers if name != "lost-sequence")  # Every wipe needs that one.
    return "; ".join([*parts, *(f"waived {name}" for name in shown)])


def _job(world: World, log: JobLog) -> str:
    view = world.job(log.job)
    status = view.row.status.value if view else "absent"
    if log.durable_among or (log.reports["accepted"] and not world.disk_faults):
        is_kept = status == "completed" or (status == "cancelled" and log.is_cancel_requested)
        require(is_kept, "an acknowledged job survives one fault", log.name, status, view)
    elif status not in ("completed", "cancelled"):
        status += " (not durable)" if log.reports["accepted"] else " (not acknowledged)"
    if view and view.row.spec.publish and status == "completed":
        files = (file for host in living_hosts(world) for file in host.running.files.view())
        copies = Counter(file.name for file in files)
        wanted = [view.row.spec.publish_copies or 1] * len(view.result_shards)
        require([*copies.values()] == wanted, "an output has the copies that it should", copies)
    return f"{log.name} {status}"


def _letters(mesh: NodeMesh) -> str:
    """Count the letters. The check of the history has compared them with the promises."""
    operations = Operations.from_history(mesh.history.entries)
    accepted = {each.value.letter for each in operations.ok(PostLetter)}
    read = {each.value.letter for each in operations.ok(ReceiveLetter)}
    return "every accepted letter read" if accepted <= read else "accepted letters unread"


def _standing(world: World, scenario: Scenario) -> str:
    """Count the results of a job that removes its files, and the files that it has left."""
    (action,) = (each for each in scenario.timeline if isinstance(each, Standing))
    nodes = [host.running for host in living_hosts(world)]
    origin = world.host(action.source).node
    job = origin.standing.jobs.get(action.name) if origin else None
    if job is None:
        is_ordered = any(node.standing_member.view() for node in nodes)
        require(bool(world.disk_faults) or not is_ordered, "a standing job survives a crash")
        return "standing job absent"
    outcomes = [result.outcome for result in job.results.values()]
    done = {each.file for each in outcomes if each.code == "ok"}
    left = sum(node.files.count for node in nodes)
    if not world.disk_faults:
        require(len(done) == len(outcomes), "a file has one result, which is no error", outcomes)
        crashes = [(at, name) for at, what, name in world.recorder.lives if what == "kill"]
        for file in (each for each in scenario.timeline if isinstance(each, Publish)):
            stored_at = scenario.start + parse_duration(file.at) + world.options.commit_ns
            is_refused = any(n == file.source and 0 < stored_at - at < DOWN_NS for at, n in crashes)
            require(file.name in done or is_refused, "every file has a result", file.name)
    return f"results {len(done)}, errors {len(outcomes) - len(done)}, files left {left}"
