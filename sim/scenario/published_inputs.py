"""Finds the inputs of a simulated job with `published`, and checks them as a real client does.

The simulated user sees the files of every node, and the jobs of every running one, at once.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from meshd.network.files.names import matches
from meshd.network.files.outputs import OutputSet, input_label
from meshd.network.files.pattern_check import MatchedFile, check_pattern, jobs_of
from meshd.network.files.published import FILE_ROW
from meshd.node.output_survey import NodeFiles, OutputSurvey, job_evidence, known_files
from meshd.orbits.sky.timescale import format_time
from protocols.bounds import SHARDS_MAX
from protocols.errors import NotFound
from protocols.jobspec import ShardSpec
from protocols.types import Cid, Instant, JobId, NodeId
from sim.engine.host import Host
from sim.scenario.actions import Submit
from sim.scenario.errors import ScenarioError

_ALWAYS: Instant = 1 << 62
"""The `as_of` of a running node's own list, which is up to date whatever any clock shows."""


class PatternInputs(NamedTuple):
    """The shards for the files that a pattern matches, their labels, and the warnings."""

    shards: Sequence[ShardSpec] = ()
    labels: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def published_inputs(hosts: Collection[Host], asked: Submit, now: Instant) -> PatternInputs:
    """Return a shard for each file that matches a job's pattern, sorted by name.

    Copies of a file on several nodes count once. A job without a pattern gets no shards.

    Raises:
        MeshError: "no-such-files" if no file matches, or as `check_pattern` does.
        ScenarioError: If more files match than a job can have shards.
    """
    if asked.outputs_of or not (pattern := asked.published):
        return PatternInputs()
    lists = _lists(hosts, asked.source, now)
    home = next(host.node for host in hosts if host.name == asked.source)
    listed = [
        MatchedFile(
            f.name,
            f.cid,
            f.size,
            host.id,
            host.name,
            f.copy,
            format_time(f.date),
            is_gone=lists[host.id].is_gone,
            has_left=home is not None and host.id in home.cluster.directory.left,
        )
        for host in hosts
        for f in lists[host.id].files
        if matches(pattern, f.name)
    ]
    survey = OutputSurvey.from_lists(lists)
    makers = jobs_of(file.name for file in listed if file.copy)
    jobs = [_outputs(hosts, survey, JobId(job), now) for job in makers]
    taken, warnings = check_pattern(pattern, listed, jobs, partial=bool(asked.partial))
    files = sorted({(file.name, file.cid): file for file in reversed(taken)}.values())
    if not files:
        raise NotFound("no-such-files", f"no published file matches {pattern!r}")
    if len(files) > SHARDS_MAX:
        raise ScenarioError(f"more than {SHARDS_MAX:,} files match {pattern!r}: narrow the pattern")
    return PatternInputs(
        [ShardSpec(Cid(f.cid), held_by=NodeId(f.node), input_bytes=f.size) for f in files],
        tuple(input_label(file.node_name, file.name, file.source) for file in files),
        tuple(warnings),
    )


def _lists(hosts: Collection[Host], source: str, now: Instant) -> dict[NodeId, NodeFiles]:
    """Return the files of each node. Those of a node that is down stand for its last list."""
    home = next(host for host in hosts if host.name == source)
    known = known_files(home.node, home.id, now) if home.node else {}
    lists = {}
    for host in hosts:
        if host.node is not None:
            lists[host.id] = NodeFiles(host.node.files.view(), _ALWAYS, False)
            continue
        is_gone = home.node is not None and home.node.cluster.directory.is_gone(host.id)
        stored = tuple(file for _, file in FILE_ROW.read(host.disk.rows.items()))
        last = known.get(host.id) if is_gone or not stored else None
        lists[host.id] = last if last and last.as_of else NodeFiles(stored, 0, is_gone)
    return lists


def _outputs(hosts: Collection[Host], survey: OutputSurvey, job: JobId, now: Instant) -> OutputSet:
    """Return the outputs of a job, according to the running node that knows most about it."""

    def read(cid: Cid) -> bytes | None:
        return next((h.blobs.get(cid) for h in hosts if h.node and h.blobs.size(cid)), None)

    known = (job_evidence(host.node, job, survey.lists, now) for host in hosts if host.node)
    best = max(known, key=lambda each: (each.view is not None, len(each.deliveries)))
    return survey.outputs_of(best, read)
