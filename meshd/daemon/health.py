"""The problems of all nodes as the control API shows them, each with advice for the operator."""

import shlex
from collections import Counter, defaultdict
from collections.abc import Mapping

from meshd.daemon.api.schema.health import NodeProblem, ProblemGroup
from meshd.daemon.context import DaemonContext
from meshd.node.health.dossiers import KnownProblem
from meshd.node.health.health import CLOCK_WRONG
from meshd.orbits.sky.timescale import format_time
from protocols.types import SECOND, Instant, NodeId

NAMES_MAX = 10
"""Maximum number of nodes that are named in the group of one kind of problem."""

GROUPS_MAX = 64
"""Maximum number of kinds of problem that a status lists. The rarest are left out."""

SUBJECTS = {
    "blob-damaged": "stored content was damaged",
    "file-lost": "a published file was lost",
    "file-refused": "a file was refused",
    "file-unpublished": "files stay unpublished",
    "files-full": "files wait for room",
    "standing-reset": "a node of a standing job may have lost files or results",
    "standing-result-lost": "a result of a standing job was lost",
    "store-damaged": "the database was damaged, and confirmed data may be lost",
}
"""The start of the message for each code whose report only names what is affected."""

_MAKE_ROOM = (
    "let standing jobs remove their files (--remove-files) and collect their results, delete "
    "published files (meshd file rm) or results that you have saved (meshd job rm), or set a "
    "retention (--files-max-age, --results-max-age); meshd disk on the node shows what uses the "
    "space"
)
"""Advice for a node that lacks room in its blob store."""

_NEW_ORBITS = "publish newer orbits: meshd elements FILE --at TIME"
"""Advice for a satellite whose orbit is outdated."""

_CHECK_DISK = "if the count keeps rising, the node's disk is failing"
"""Advice for a node that has found damage."""

ADVICE = {
    "blob-damaged": f"it is repaired if another copy exists; {_CHECK_DISK}",
    "certificate-expired": "check the clocks, or renew it at a station that links to the node: "
    "meshd operator renew {id}",
    "certificate-expiring": "renew it at a station: meshd operator renew {name}",
    "certificate-not-yet": "check this machine's clock",
    "clock-wrong": "set the clock that is wrong, with NTP or GPS",
    "copy-missing": "it is replaced once its job has ended, if another node of this operator has "
    "room and accepts jobs",
    "disk-filling": "free some space on the node's disk",
    "disk-full": "free some space on the node's disk; it accepts nothing until then",
    "elements-old": _NEW_ORBITS,
    "file-lost": f"publish the file again if its source still exists; {_CHECK_DISK}",
    "file-refused": f"publish the file again once there is room: {_MAKE_ROOM}",
    "file-unpublished": "check the file's name, size and permissions in the watched folder",
    "files-full": _MAKE_ROOM,
    "gpu-shortage": "end the program that holds the GPU, or check it with nvidia-smi; the node "
    "offers it again by itself once it works",
    "mailbox-full": "start the application that reads the port",
    "memory-shortage": "let jobs declare their memory with --memory, and look for a program that "
    "leaks it; the node takes more work again by itself",
    "orbit-expired": _NEW_ORBITS,
    "orbit-expiring": _NEW_ORBITS,
    "resident-crash-loop": "read `meshd resident logs NAME`, then update or stop the program",
    "row-set-aside": "check that the node's jobs and files are complete",
    "standing-reset": "check the job's results for gaps, and publish the missing files again",
    "standing-result-lost": f"publish its file again if that still exists; {_CHECK_DISK}",
    "store-damaged": "the node went on as after a restore, so check its latest letters, jobs and "
    f"files, and repeat recent revocations; {_CHECK_DISK}",
    "store-filling": _MAKE_ROOM,
    "store-full": _MAKE_ROOM,
    "store-locked": "stop the program that has locked the node's database",
    "store-stalled": "check the node's disk; the node takes work again once its writes finish",
    "store-unavailable": "check the node's limit of open files, its memory and its disk",
    "task-shortage": "look for a program that leaks processes or threads, or raise the limit "
    "(TasksMax=, --pids-limit, ulimit -u); the node takes more work again by itself",
}
"""The advice for each code of problem, in which `{name}` and `{id}` stand for the node."""

MISSION_CLOCK_ADVICE = "start all daemons with the same --epoch and --speed"
"""The advice for a wrong clock in a mesh whose time is not that of its machines."""

OTHER_ADVICE = "meshd doctor on that node has advice"
"""The advice for any other code, such as one that a later release reports."""


def node_problems(context: DaemonContext, node: NodeId) -> list[NodeProblem]:
    """Return the known problems of a node, which may be this one, sorted by code."""
    now = context.clock.now()
    known = context.node.health.problems_of(node, now)
    return [_record(context, node, each, now) for each in known]


def problems_by_node(context: DaemonContext) -> dict[NodeId, list[NodeProblem]]:
    """Return the problems of every node that is known to have some, including this one."""
    now = context.clock.now()
    return {
        node: [_record(context, node, each, now) for each in known]
        for node, known in context.node.health.view(now).items()
    }


def rarest_problems(
    context: DaemonContext, view: Mapping[NodeId, list[KnownProblem]], count: int
) -> list[tuple[NodeId, NodeProblem]]:
    """Return at most `count` problems of a view, so that a common kind cannot hide a rare one."""
    now = context.clock.now()
    listed = [(node, each) for node, known in view.items() for each in known]
    counts = Counter(each.code for _, each in listed)
    listed.sort(key=lambda pair: (counts[pair[1].code], pair[1].code))
    return [(node, _record(context, node, each, now)) for node, each in listed[:count]]


def problem_groups(context: DaemonContext) -> list[ProblemGroup]:
    """Return the problems of other nodes in one group for each code, the most common first."""
    now = context.clock.now()
    health = context.node.health
    by_code: dict[str, list[tuple[NodeId, KnownProblem]]] = defaultdict(list)
    for node, known in health.view(now).items():
        for each in known if node != context.me else ():
            by_code[each.code].append((node, each))
    groups = []
    for code in sorted(by_code, key=lambda code: (-len(by_code[code]), code))[:GROUPS_MAX]:
        members = sorted(by_code[code], key=lambda member: member[1].since)
        names = [health.name_of(node) for node, _ in members[:NAMES_MAX]]
        groups.append(ProblemGroup(len(members), names, _record(context, *members[0], now)))
    return groups


def _record(context: DaemonContext, node: NodeId, known: KnownProblem, now: Instant) -> NodeProblem:
    name_of = context.node.health.name_of
    subject = SUBJECTS.get(known.code)
    message = f"{subject}: {known.detail}" if subject else known.detail
    if known.count == 1:
        message += f", at {format_time(known.last_at)}"
    elif known.count:
        message += f" ({known.count:,} times), last at {format_time(known.last_at)}"
    advice = _advice(context, known.code)
    return NodeProblem(
        code=known.code,
        message=message,
        advice=advice.format(name=shlex.quote(name_of(node)), id=shlex.quote(node)),
        since=format_time(known.since),
        count=known.count,
        reported_at=format_time(known.reported_at),
        age_s=round(max(0, now - known.reported_at) / SECOND, 3),
        witness=None if known.witness is None else name_of(known.witness),
    )


def _advice(context: DaemonContext, code: str) -> str:
    if code == CLOCK_WRONG:
        neighbours = context.node.neighbours.view()
        clocks = (context.node.config.instance, *(each.instance for each in neighbours))
        if any(clock is not None and clock.anchor for clock in clocks):
            return MISSION_CLOCK_ADVICE
    return ADVICE.get(code, OTHER_ADVICE)
