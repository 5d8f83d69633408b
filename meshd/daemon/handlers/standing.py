"""API handlers for standing jobs, which run a program on each new file of some nodes."""

from __future__ import annotations

import dataclasses
import re
from fnmatch import fnmatchcase
from itertools import islice

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.names import some_names
from meshd.core import (
    StandingJobRemoved,
    StandingJobStopped,
    StandingJobWanted,
    StandingResultsReleased,
)
from meshd.core.storage import DAMAGED
from meshd.daemon.access.decision import is_visible
from meshd.daemon.access.owners import Holding
from meshd.daemon.access.work import RequestedWork
from meshd.daemon.api.schema import JsonObject
from meshd.daemon.api.schema.standing import (
    ReleaseResultsRequest,
    StandingNode,
    StandingResult,
    StandingResults,
    StandingResultsRequest,
    StandingSummary,
    StartStandingRequest,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import admit, reclaim_blobs
from meshd.daemon.health import node_problems
from meshd.network.files.names import name_fault
from meshd.node.requests.job_admission import retirement_warnings
from meshd.node.requests.job_sizes import check_sizes, size_warnings
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.placement.constraints import advertised_by, image_refusal, missing_features
from meshd.scheduler.standing.member import is_standing_spec
from meshd.scheduler.standing.origin import STANDING_JOBS_MAX
from meshd.scheduler.standing.origin_rows import (
    CollectedResult,
    MemberProgress,
    StandingJob,
)
from protocols import abilities
from protocols.bounds import LETTER_BYTES_MAX, SLOTS_MAX
from protocols.cid import cid_of
from protocols.errors import InputError, MeshError, NotFound
from protocols.features import V4, features_of
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import NodeId

PAGE_RESULTS = 256
"""Largest number of results in one response."""

_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,23}", re.ASCII)
"""Pattern of a valid name of a standing job."""


class StandingApi:
    """The handlers for `/v1/standing`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._driver = context.driver
        self._names = context.names
        self._jobs = context.node.standing.jobs

    def all(self) -> list[StandingSummary]:
        """List the standing jobs that were started on this daemon, sorted by name."""
        return [row for row in map(self.get, sorted(self._jobs)) if is_visible(row.user)]

    def inventory(self) -> dict[str, Holding]:
        return {name: Holding(not job.row.stopped) for name, job in self._jobs.items()}

    def work(self, request: StartStandingRequest) -> RequestedWork:
        """Describe the work that `start` would start, which may fill every slot of its nodes."""
        spec = self._admit(request.spec)
        nodes = {node for text in request.nodes for node in self._nodes(text)}
        if request.replace:
            nodes |= self._find(request.name).members.keys()
        beacons = map(self._context.node.scheduler.loads.idle_beacon, nodes)
        slots = sum(SLOTS_MAX if each is None else max(1, each.slots) for each in beacons)
        work = RequestedWork.from_spec(request.name, spec, slots)
        return dataclasses.replace(work, removes_files=request.remove_files)

    def get(self, name: str) -> StandingSummary:
        """Return the state of a standing job, and what each of its nodes has last reported."""
        job = self._find(name)
        nodes = [self._node(job, member) for member in job.members.values()]
        nodes.sort(key=lambda each: each.node_name)
        user = self._context.owners.user_of("standing job", name)
        return StandingSummary(
            name=name,
            status="stopped" if job.has_ended else "stopping" if job.row.stopped else "running",
            pattern=job.row.order.pattern,
            begun_at=format_time(job.row.begun_at),
            results=job.last,
            failed=sum(each.outcome.code != "ok" for each in job.results.values()),
            released=job.row.released,
            nodes=nodes,
            version=job.row.order.version,
            remove_files=job.row.order.removes_files,
            expired=job.row.expired,
            user=user,
            user_name=self._context.owners.name_of(user),
        )

    async def start(self, request: StartStandingRequest) -> StandingSummary:
        """Start a standing job or replace its program. Each node gets it at its next contact.

        Raises:
            InputError: "bad-job" if the name, the pattern or the shape of the job is invalid.
            MeshError: "job-exists" if the name is in use, "unknown-job" if there is no job to
                replace, "standing-full" at the limit of standing jobs, "no-candidates" if a node's
                release is too old, or an error of job admission.
        """
        name = request.name
        self._context.check_store()
        spec = self._admit(request.spec)
        data = msgspec.msgpack.encode(spec)
        if fault := _fault(request, spec, len(data)):
            raise InputError("bad-job", fault)
        nodes = tuple(dict.fromkeys(node for text in request.nodes for node in self._nodes(text)))
        kept = self._check_replacement(request, nodes) if request.replace else ()
        known = (node for node in kept if node in self._context.node.router.directory.members)
        checked = (*nodes, *known)
        self._check_releases(checked, spec, request)
        warnings = self._check_sizes(checked, spec)
        if not request.replace:
            self._check_is_new(name)
        if kept:
            names = some_names(sorted(map(self._names.name_of, kept)))
            warnings.append(f"the job's {len(kept):,} other nodes get this program too: {names}")
        if request.replace:
            warnings += [*self._removal_warnings(request), *self._version_warnings(name)]
        pattern = request.pattern.rstrip("/")
        reclaim_blobs(self._context, spec.cids)
        options = (request.existing, request.remove_files, request.replace)
        await self._driver.submit(StandingJobWanted(name, data, pattern, nodes, *options))
        warnings += retirement_warnings(self._context, "no later result is collected", None)
        return replace(self.get(name), warnings=warnings)

    def _removal_warnings(self, request: StartStandingRequest) -> list[str]:
        """Warn if a replacement ends the removal of files, since the nodes' disks then fill."""
        if request.remove_files or not self._jobs[request.name].row.order.removes_files:
            return []
        return [
            f"{request.name} stops removing its files, so they will fill its nodes' disks; "
            "to go on removing them, repeat this command with --remove-files"
        ]

    def _version_warnings(self, name: str) -> list[str]:
        """Warn that a new version is provisional if nodes have not reported since the start."""
        members = self._jobs[name].members.items()
        silent = [node for node, each in members if each.row.version and each.heard_at is None]
        if not silent:
            return []
        names = some_names(sorted(map(self._names.name_of, silent)))
        return [
            f"this daemon has no report from {names} since it started. If it was restored from a "
            f"backup, the program may get a higher version; see: meshd standing show {name}"
        ]

    def _check_is_new(self, name: str) -> None:
        if name in self._jobs:
            advice = "give it a new program with --replace, or choose another name"
            if self._jobs[name].row.stopped:
                advice = "remove it with meshd standing rm, or choose another name"
            raise MeshError("job-exists", f"a standing job {name} exists; {advice}")
        if len(self._jobs) >= STANDING_JOBS_MAX:
            message = f"this daemon has {STANDING_JOBS_MAX} standing jobs already"
            raise MeshError("standing-full", f"{message}; remove one with: meshd standing rm NAME")

    def _check_replacement(
        self, request: StartStandingRequest, nodes: tuple[NodeId, ...]
    ) -> tuple[NodeId, ...]:
        """Check that a request changes only a job's program, and return its unnamed nodes."""
        job = self._find(request.name)
        order = job.row.order
        if job.row.stopped:
            fault = "it has been stopped; remove it with meshd standing rm, and start it again"
        elif request.pattern.rstrip("/") != order.pattern:
            fault = f"it runs on {order.pattern!r}; for other files, start another job"
        elif request.existing and order.since:
            fault = "it was started without --existing; for earlier files, start another job"
        else:
            return tuple(sorted(job.members.keys() - set(nodes)))
        raise InputError("bad-job", f"cannot replace the program of {job.name}: {fault}")

    async def results(self, name: str, request: StandingResultsRequest) -> StandingResults:
        """Return the results that follow a cursor, and wait for one if there is none yet.

        A result that is being repaired holds back the later ones.
        """
        job = self._find(name)
        after = job.row.released - job.row.expired if request.after is None else request.after
        if after > job.last:
            raise InputError("bad-request", f"{name} has only {job.last} results, not {after}")

        def has_ended() -> bool:
            return self._jobs.get(name) is not job or (job.has_ended and not job.repairing)

        def has_news() -> bool:
            return job.readable_after(after) > after or has_ended()

        await self._driver.wait_until(has_news, request.wait_s)
        start = max(after, job.row.released if job.row.expired else 0)
        kept = filter(job.results.__contains__, _numbers(job, start))
        page = [self._result(job.results[each]) for each in islice(kept, PAGE_RESULTS)]
        through = page[-1].number if page else start
        ended = self._jobs.get(name) is not job or (has_ended() and through == job.last)
        # After a crash, the number of a result that was not on disk would go to another result.
        await self._driver.wait_for_commits()
        return StandingResults(page, ended, through - after - len(page), through)

    async def release(self, name: str, request: ReleaseResultsRequest) -> StandingSummary:
        """Free the disk space of results that the client has saved."""
        await self._driver.submit(StandingResultsReleased(self._find(name).name, request.through))
        return self.get(name)

    async def stop(self, name: str) -> StandingSummary:
        """Stop a standing job on each node at its next contact. Finished results still arrive."""
        await self._driver.submit(StandingJobStopped(self._find(name).name))
        return self.get(name)

    async def remove(self, name: str) -> StandingSummary:
        """Delete a stopped standing job with all its results, and return its last state.

        Raises:
            MeshError: "not-finished" if the job has not been told to stop.
        """
        summary = self.get(name)
        if summary.status == "running":
            message = f"{name} is running; stop it first with: meshd standing stop {name}"
            raise MeshError("not-finished", message)
        await self._driver.submit(StandingJobRemoved(name))
        return summary

    def _find(self, name: str) -> StandingJob:
        if name not in self._jobs:
            known = ", ".join(row.name for row in self.all()) or "none"
            message = f"this daemon has no standing job {name!r}; its standing jobs: {known}"
            raise NotFound("unknown-job", message)
        return self._jobs[name]

    def _admit(self, raw: JsonObject) -> JobSpec:
        """Validate a job as it will run, with a published file as the input of its only shard."""
        match raw.get("shards"):
            case [dict() as shard] if shard.get("input") is None:
                file = {"input": cid_of(b""), "held_by": self._context.me, "input_bytes": 0}
                spec = admit(self._context, raw | {"shards": [shard | file]})
                given = spec.shards[0]
                own = ShardSpec(
                    command=given.command,
                    more_inputs=given.more_inputs,  # `_fault` refuses these two.
                    expected_bytes=given.expected_bytes,
                )
                return replace(spec, shards=(own,))
        return admit(self._context, raw)

    def _nodes(self, text: str) -> list[NodeId]:
        """Return the node that a text names, or all known nodes whose names match its `*`."""
        if "*" not in text:
            return [self._names.find(text)]
        known = sorted(self._context.node.router.directory.members)
        nodes = [node for node in known if fnmatchcase(self._names.name_of(node), text)]
        if not nodes:
            raise NotFound("unknown-node", f"no known node has a name that matches {text!r}")
        return nodes

    def _check_releases(
        self, nodes: tuple[NodeId, ...], spec: JobSpec, request: StartStandingRequest
    ) -> None:
        """Raise "no-candidates" if a node would ignore the order, or could not run the program."""
        router = self._context.node.router
        for node in nodes:
            why = image_refusal(spec.image, advertised_by(router, node)) if spec.image else ""
            if lacking := missing_features(router, node, features_of(spec) | {V4}):
                why = f"it lacks {', '.join(sorted(lacking))}"
                why = "its release is older than 0.4.0" if V4 in lacking else why
            elif (request.replace or request.remove_files) and not router.directory.supports(
                node, abilities.STANDING_CHANGES
            ):
                why = "--replace and --remove-files need release 0.5.0 or later"
            if why:
                message = f"{self._names.name_of(node)} cannot run this standing job: {why}"
                raise MeshError("no-candidates", message)

    def _check_sizes(self, nodes: tuple[NodeId, ...], spec: JobSpec) -> list[str]:
        """Raise "no-candidates" if one of the nodes is too small for a run, and return warnings."""
        warnings = []
        members = self._context.node.router.directory.members
        for node in nodes if spec.limits.size != (1, 0) else ():
            if (idle := members[node].presence.idle) is not None and idle.slots:
                # A node runs its own standing jobs even if it advertises no kinds of work.
                beacons = {node: replace(idle, kinds=(spec.kind,))}
                check_sizes(self._context, spec, beacons)
                warnings += size_warnings(self._context, spec, beacons)
        return warnings[:1]

    def _node(self, job: StandingJob, member: MemberProgress) -> StandingNode:
        return StandingNode(
            node=member.row.node,
            node_name=self._names.name_of(member.row.node),
            state=member.state,
            heard_at=None if member.heard_at is None else format_time(member.heard_at),
            waiting=member.waiting,
            uncollected=member.uncollected,
            skipped=member.row.skipped,
            code=self._problem(job, member),
            version=member.row.version or None,
            problems=node_problems(self._context, member.row.node),
        )

    def _problem(self, job: StandingJob, member: MemberProgress) -> str:
        """Return why a member's results do not arrive, which its last report cannot say, or ""."""
        if member.state != "stopped":
            if self._context.node.trust.is_revoked(member.row.node):
                return "certificate-revoked"
            if self._context.node.router.directory.is_gone(member.row.node):
                return "holder-gone"
        pins = self._context.node.blobs.pins
        is_lost = any(c not in pins and c not in job.repairing for c in job.row.order.spec.cids)
        if is_lost and member.state not in ("running", "stopped"):
            return DAMAGED
        is_asked = any(member.row.node == each.node for each in job.awaited)
        return member.code or (job.repair_code if is_asked else "")

    def _result(self, result: CollectedResult) -> StandingResult:
        outcome = result.outcome
        return StandingResult(
            number=result.number,
            node=result.node,
            node_name=self._names.name_of(result.node),
            file=outcome.file,
            file_cid=outcome.input,
            code=outcome.code,
            message=outcome.message,
            urgent=outcome.urgent,
            cid=outcome.output,
            bytes=None if outcome.output is None else self._context.blobs.size(outcome.output),
            files_cid=next(iter(outcome.out_files), None),
            published_at=format_time(outcome.dated_at or outcome.published_at),
            finished_at=format_time(outcome.finished_at),
            arrived_at=format_time(result.arrived_at),
            version=outcome.version or None,
        )


def _numbers(job: StandingJob, after: int) -> range:
    """Return the numbers above `after` under which a job may have results that can be read."""
    return range(max(after + 1, next(iter(job.results), 1)), job.readable_after(after) + 1)


def _fault(request: StartStandingRequest, spec: JobSpec, spec_bytes: int) -> str:
    """Return why a request does not describe a standing job, or "" if it does."""
    if not _NAME.fullmatch(request.name):
        return (
            f"{request.name!r} is not a valid name for a standing job (1 to 24 of a-z, 0-9 and -)"
        )
    if spec_bytes > LETTER_BYTES_MAX - 1_024:
        return f"the job takes {spec_bytes:,} bytes to describe, which does not fit in one packet"
    if spec.shards[0].more_inputs or spec.shards[0].expected_bytes is not UNSET:
        return "a standing job cannot have 'more_inputs' or 'expected_bytes': a run reads one file"
    if not is_standing_spec(spec):
        return (
            "a standing job must be one shard with no input, stages, verify or placement, and with "
            "at most 63 environment variables: each node runs it alone, on its own files"
        )
    if spec.reuse:
        return "a standing job cannot have 'reuse': it already runs only once for each file"
    if spec.publish or spec.speculate:
        return "a standing job cannot have 'publish' or 'speculate': its results go to this node"
    fault = name_fault(request.pattern.rstrip("/"))
    return fault and f"{request.pattern!r} is not a valid pattern: {fault}"
