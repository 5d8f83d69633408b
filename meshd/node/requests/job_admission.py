"""Admission control for jobs: validation, name resolution, and a check that some node can run them.

A job that no known node can run is refused at once, because it would otherwise wait until its
deadline.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain, islice

import msgspec
from msgspec.structs import replace

from meshd.base.distribution import RUNTIME_PACKAGES
from meshd.base.names import some_names
from meshd.cluster.conditions import NodeCondition, Role
from meshd.node.requests.beside import node_for_command
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_following import with_predecessor
from meshd.node.requests.job_operator import ALLOW_ANY, default_operator, resolve_operator
from meshd.node.requests.job_reuse import resolve_reuse, reuse_warnings
from meshd.node.requests.job_sizes import (
    accelerator_faults,
    admission_constraints,
    check_sizes,
    estimate_warnings,
    outdated_names,
    size_warnings,
)
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.coordinator.split import SPLIT_BYTES_MAX
from meshd.scheduler.jobs.coordinator.verification import rule_of
from meshd.scheduler.jobs.outputs.folders import enclosing_folder, folder_fault
from meshd.scheduler.jobs.states import job_specs
from meshd.scheduler.placement.constraints import (
    advertised_by,
    key_refusal,
    refuses_our_work,
    role_refusal,
)
from meshd.scheduler.placement.eligibility import offers_kind
from meshd.scheduler.placement.job_keys import beside_faults, check_keys, needed_features
from meshd.scheduler.placement.request import is_sized
from protocols.bounds import SHARDS_MAX
from protocols.errors import MALFORMED, InputError, MeshError, faults_of, reword
from protocols.faults import KeyFault, keyed
from protocols.features import (
    accelerators_in,
    best_first,
    needs_network,
    shares_network,
)
from protocols.jobspec import ANY_ACCELERATOR, CPU, JobSpec, StageSpec
from protocols.platforms import image_platforms_in, pythons_in, required_python
from protocols.record import Beacon
from protocols.types import SECOND, Cid, Instant, NodeId

_MISSING_MAX = 3
"""Maximum number of blobs or nodes that one error message lists."""


def decode_spec(data: bytes) -> JobSpec:
    """Decode the job of a request, or raise "bad-job"."""
    try:
        return job_specs.decode(data)
    except MALFORMED as error:
        raise InputError("bad-job", f"the job cannot be accepted: {error}") from None


def admit(context: RequestContext, spec: JobSpec, job: str | None = None) -> JobSpec:
    """Resolve the names in a submitted job, and check that all its blobs are stored here.

    Args:
        job: The id that the submission gives to an ordinary job, if any.

    Raises:
        InputError: "bad-job" if the job is invalid, or "blob-missing" if a blob is not stored.
        NotFound: If the job names an unknown job or operator.
        MeshError: "no-candidates" if the job must run over a region or in sunlight, but this daemon
            has no constellation, or if the job names a node that is too old or another operator's.
    """
    spec = resolve_spec(context, spec, job)
    spec = with_predecessor(context, spec, job)
    if not context.facts.has_orbits and (
        spec.placement.region is not None or spec.placement.sunlit
    ):
        where = "over a region" if spec.placement.region is not None else "in sunlight"
        message = f"the job must run {where}, but no orbits are known"
        raise MeshError("no-candidates", f"{message}; start this daemon with --constellation")
    _check_named_nodes(context, spec)
    check_blobs(context.facts.missing_blobs)
    return spec


def admit_unplaced(context: RequestContext, spec: JobSpec) -> JobSpec:
    """Admit a standing job or a resident program, which no node of another operator accepts.

    Such work has no placement. See `admit` for the errors.
    """
    return replace(admit(context, spec), placement=spec.placement)


def admit_service(context: RequestContext, spec: JobSpec) -> tuple[JobSpec, list[str]]:
    """Admit the program of a service, and return it with warnings about its keys and the nodes.

    Raises:
        MeshError: "bad-service" if a key prevents every turn, or an error of `admit`.
    """
    warnings = check_keys(spec, "a service")
    spec = admit(context, spec)
    warnings += candidate_warnings(context, spec) + estimate_warnings(spec)
    return spec, warnings + size_warnings(context, spec, _usable_beacons(context, spec))


def check_blobs(missing: Sequence[Cid]) -> None:
    """Raise "blob-missing" if any blobs of a submitted job are missing."""
    if missing:
        some = ", ".join(missing[:_MISSING_MAX])
        message = f"{len(missing)} blobs of the job are not here ({some}); put them first"
        raise InputError("blob-missing", message)


def resolve_spec(context: RequestContext, spec: JobSpec, job: str | None = None) -> JobSpec:
    """Check a job's size and prefix, and resolve the operator and the reused job that it names.

    Raises:
        InputError: "bad-job" if this node cannot take the job.
        NotFound: If the job names an unknown job or operator.
    """
    if spec.resident:
        message = "only a resident program can have 'resident'; start one with: meshd resident run"
        raise InputError("bad-job", message)
    if faults := [*_size_faults(context, spec), *beside_faults(spec), *accelerator_faults(spec)]:
        raise InputError("bad-job", f"the job cannot be accepted: {'; '.join(faults)}")
    _check_prefix(context, spec)
    return resolve_placement(context, resolve_reuse(context, spec, job))


def _check_prefix(context: RequestContext, spec: JobSpec) -> None:
    """Raise "bad-job" if a job would publish its outputs inside the folder of another job."""
    node = context.node
    if folder := enclosing_folder(spec.publish or "", node.scheduler, node.publications.census):
        raise InputError("bad-job", f"the job cannot be accepted: publish: {folder_fault(folder)}")


def _size_faults(context: RequestContext, spec: JobSpec) -> list[str]:
    """Return why a job is too large for one coordinator and cannot be split, if that is so."""
    if len(spec.shards) <= SHARDS_MAX:
        return []
    limit = f"it has {len(spec.shards):,} shards, and a job may have more than {SHARDS_MAX:,} only"
    if context.node.scheduler.host is None:  # Only child jobs can have more.
        return [f"{limit} in a lattice, such as --constellation spacex-odc; submit several jobs"]
    if (size := len(msgspec.msgpack.encode(spec))) > SPLIT_BYTES_MAX:
        most = f"at most {SPLIT_BYTES_MAX:,} can be replicated"
        return [f"its shards take {size:,} bytes to describe, and {most}; submit several jobs"]
    return []


def _usable_beacons(context: RequestContext, spec: JobSpec) -> dict[NodeId, Beacon]:
    """Return the latest load beacon of each node that may be considered for a job.

    Nodes that have left are omitted. So are nodes excluded for wrong results, unless the job
    verifies its results. A node that offers no slots during a shortage or a fault of its disk
    counts as idle, because the job can wait for it.
    """
    node = context.node
    now = context.clock.now()
    loads = node.scheduler.loads
    ends_at = now + round(spec.deadline_s * SECOND)
    beacons = {
        member: beacon
        for member, (beacon, _) in loads.view(now).items()
        if node.membership.verdict(member) != "left"
        and (spec.verify != "none" or loads.reputation.trusts(member, ends_at))
    }
    for member, beacon in beacons.items():
        if not beacon.slots and member not in node.cluster.directory.drained:
            beacons[member] = loads.idle_beacon(member) or beacon
    # A node that refuses remote jobs advertises no kinds, but still runs its own jobs.
    if context.me in beacons and not node.config.work.remote:
        beacons[context.me] = replace(beacons[context.me], kinds=context.node.config.work.kinds)
    return beacons


def check_candidates(context: RequestContext, spec: JobSpec) -> list[NodeId]:
    """Return the known nodes that are able and allowed to run a job.

    Raises:
        MeshError: "no-candidates" if there are none, or fewer than the job's `verify` setting
            requires. The message says what is lacking.
    """
    try:
        return _candidates(context, spec)
    except MeshError as refusal:
        if spec.placement.operator and spec.placement.operator == default_operator(context):
            with suppress(MeshError):
                anywhere = replace(spec, placement=replace(spec.placement, operator=""))
                if _candidates(context, anywhere):
                    reason = faults_of(refusal)[0].message
                    text = keyed(t"{reason}; to use the nodes of other operators, {ALLOW_ANY}")
                    refusal.faults = [KeyFault((), text)]
                    reword(refusal, text)
        raise


def _candidates(context: RequestContext, spec: JobSpec) -> list[NodeId]:
    if spec.beside:
        return [node_for_command(context, spec)]
    _check_named_nodes(context, spec)
    beacons = _usable_beacons(context, spec)
    _check_network(context, spec, beacons)
    relay = context.me if context.node.config.is_relay else None
    is_too_old = context.node.cluster.directory.is_too_old
    has_workers = any(
        each.slots and each.kinds
        for node, each in beacons.items()
        if node != relay and not is_too_old(node)
    )
    if context.node.roll_calls and not (has_workers or spec.placement.nodes):
        return []  # Zone summaries may show capacity beyond the neighbourhood.
    for kind in dict.fromkeys(spec.work(shard).kind for shard in spec.shards):
        _check_kind(context, spec, beacons, kind)
    _check_python(context, spec, beacons)
    check_sizes(context, spec, beacons)
    special = (stage for stage in spec.stages if stage.image or is_sized(stage.limits))
    works: list[JobSpec | StageSpec] = [spec, *special]
    allowed = [_allowed_nodes(context, spec, work, beacons) for work in works]
    placement = spec.placement
    is_narrowed = placement.labels or placement.operator or _needs_special_nodes(spec)
    if placement.nodes or (is_narrowed and not context.node.roll_calls):
        for work in {shard.stage: spec.work(shard) for shard in spec.shards}.values():
            _check_settings(context, spec, work)
    return list(dict.fromkeys(chain.from_iterable(allowed)))


def _needs_special_nodes(spec: JobSpec) -> bool:
    """Return whether a job needs a certain accelerator, Python or platform."""
    needs_accelerator = spec.accelerator and spec.accelerator not in (CPU, ANY_ACCELERATOR)
    has_image = any(work.image for work in spec.works)
    return bool(needs_accelerator or spec.python or spec.environments or has_image)


def candidate_warnings(context: RequestContext, spec: JobSpec) -> list[str]:
    """Return the refusal of `check_candidates` as a warning, for work that may wait for a node."""
    try:
        nodes = check_candidates(context, spec)
    except MeshError as refusal:
        return [f"it waits for a suitable node: {refusal.message}"]
    return absence_warnings(context, spec, nodes)


def absence_warnings(context: RequestContext, spec: JobSpec, nodes: list[NodeId]) -> list[str]:
    """Return a warning if all of the `nodes` that may run some work are gone."""
    if context.node.roll_calls and not spec.placement.nodes:
        return []  # A lattice has further nodes beyond the neighbourhood.
    if not nodes or not all(map(context.node.cluster.directory.is_gone, nodes)):
        return []
    names = some_names(sorted(map(context.names.name_of, nodes)))
    return [f"it waits for a node to return, because all that may run it are gone: {names}"]


def _check_named_nodes(context: RequestContext, spec: JobSpec) -> None:
    """Raise "no-candidates" if a job's sink, or a node that it names, is unfit for that role."""
    cluster = context.node.cluster
    if spec.sink is not None and (why := role_refusal(cluster, spec.sink, Role.SINK, spec)):
        message = keyed(t"the sink {context.names.name_of(spec.sink)}: {why}")
        raise MeshError("no-candidates", keyed(t"{message}; until then, choose another sink"))
    for node in spec.placement.nodes:
        if obstacle := cluster.obstacle(node, Role.JOB_NODE):
            message = f"{context.names.name_of(node)}: {obstacle.sentence}"
            raise MeshError("no-candidates", f"{message}; until then, leave it out")


def _check_network(context: RequestContext, spec: JobSpec, beacons: dict[NodeId, Beacon]) -> None:
    """Raise "no-candidates" if a job asks for the node's network, and no node would give it."""
    if needs_network(spec):
        named = spec.placement.nodes or beacons
        nodes = [n for n in named if n not in beacons or offers_kind(beacons[n], "command")]
        if nodes and all(network_refusal(context, node, spec) for node in nodes):
            reason = network_refusal(context, nodes[0], spec)
            raise MeshError("no-candidates", f"{context.names.name_of(nodes[0])} {reason}")


def network_refusal(context: RequestContext, node: NodeId, spec: JobSpec) -> str:
    """Say why a node refuses a job's explicit `--network host`, or return ""."""
    if needs_network(spec) and not shares_network(advertised_by(context.node.cluster, node)):
        return "refuses --network host under --sandbox strict; start it with --sandbox basic"
    return ""


def _check_kind(
    context: RequestContext, spec: JobSpec, beacons: dict[NodeId, Beacon], kind: str
) -> None:
    """Raise "no-candidates", with advice, if too few nodes run one kind of work."""
    copies = rule_of(spec.verify).copies
    offering = (beacon for beacon in beacons.values() if offers_kind(beacon, kind))
    able = len(list(islice(offering, copies)))
    if able >= copies:
        return
    working = [node for node, beacon in beacons.items() if beacon.slots]
    closed = [node for node in working if not beacons[node].kinds and node != context.me]
    message = f"{able} of the {len(beacons)} nodes known here run work of kind {kind!r}"
    if able:
        message += f", and verify = {spec.verify!r} asks for {copies}"
    elif kind == "command":
        message += "; start one with --allow-command"
        if context.facts.refuses_commands:
            message += "; this node cannot confine them, and would need --sandbox off"
    elif len(working) > len(closed):
        message += f"; install {RUNTIME_PACKAGES[kind]} on one, and restart it"
    if closed:
        names = ", ".join(map(context.names.name_of, closed[:_MISSING_MAX]))
        message += f"; {names} would need --accept-jobs yes"
    elif not working:
        message += "; each is drained (meshd undrain ends that), or needs --slots above 0"
    raise MeshError("no-candidates", message)


def _allowed_nodes(
    context: RequestContext, spec: JobSpec, work: JobSpec | StageSpec, beacons: dict[NodeId, Beacon]
) -> list[NodeId]:
    """Return the working nodes on which a stage of a job is allowed, or raise "no-candidates"."""
    copies = rule_of(spec.verify).copies
    nodes = list(beacons)
    cluster = context.node.cluster
    refused = admission_constraints(context).permanent_reasons(spec, nodes, work)
    able_nodes = [n for n in nodes if n not in refused and beacons[n].slots and beacons[n].kinds]
    is_too_old = cluster.directory.is_too_old
    closed = (node for node in refused if is_too_old(node) or refuses_our_work(cluster, node))
    needs_change = not context.node.roll_calls and any(beacons[node].slots for node in closed)
    is_short = len(able_nodes) < copies
    is_choosy = needs_network(spec) or needed_features(spec)
    if len(refused) == len(nodes) or (is_short and (is_choosy or needs_change)):
        unable = [node for node in nodes if node not in able_nodes]
        if work.image:  # The platform of a node that runs images says most.
            unable.sort(key=lambda n: not image_platforms_in(advertised_by(cluster, n)))
        some = _example_refusal(context, spec, unable, refused)
        message = f"{len(able_nodes) or 'none'} of the {len(nodes)} nodes known here may run it"
        more = f", and verify = {spec.verify!r} asks for {copies}" if able_nodes else ""
        if names := outdated_names(context, (n for n in unable if beacons[n].slots)):
            more += f"; upgrade {names}"
        raise MeshError("no-candidates", keyed(t"{message} ({some}){more}"))
    return able_nodes


def _check_settings(context: RequestContext, spec: JobSpec, work: JobSpec | StageSpec) -> None:
    """Raise "no-candidates" if too few of the nodes that a job allows are set up to run a stage.

    A node that is drained, out of contact or short of power counts, since the job can wait for it.
    """
    members = context.node.cluster.directory.members
    refusal = admission_constraints(context).permanent_check(spec, work)
    copies = rule_of(spec.verify).copies
    able = 0
    reasons = []
    for node in dict.fromkeys(spec.placement.nodes) or members:
        if node in members and refusal(node):
            continue
        if reason := lacking_setting(context, node, work.kind):
            reasons.append(f"{context.names.name_of(node)} {reason}")
        elif (able := able + 1) >= copies:
            return
    message = "no node that the job allows can run it"
    if able:
        message = f"{able} of the nodes that the job allows can run it"
        message += f", and verify = {spec.verify!r} asks for {copies}"
    raise MeshError("no-candidates", "; ".join([message, *sorted(reasons)[:_MISSING_MAX]]))


def lacking_setting(context: RequestContext, node: NodeId, kind: str) -> str:
    """Say which setting keeps a node from running a kind of work for this node, or return ""."""
    directory = context.node.cluster.directory
    member = directory.members.get(node)
    idle = context.node.scheduler.loads.idle_beacon(node)
    if member is None or idle is None or node in directory.drained:
        return ""
    is_own = node == context.me and kind in context.node.config.work.kinds
    if offers_kind(idle, kind, is_own=is_own):
        return ""
    if not idle.slots:
        return "would need --slots above 0"
    if not idle.kinds and node != context.me:
        return "would need --accept-jobs yes"
    if kind != "command":
        return f"runs no work of kind {kind!r}, which needs the package {RUNTIME_PACKAGES[kind]}"
    if node == context.me and context.facts.refuses_commands:
        return "cannot confine commands, and would need --sandbox off"
    return "would need --allow-command"


def _check_python(context: RequestContext, spec: JobSpec, beacons: dict[NodeId, Beacon]) -> None:
    """Raise "no-candidates", with the versions on offer, if no node has a job's Python."""
    if not required_python(spec):
        return
    members = context.node.cluster.directory.members
    able = (node for node, beacon in beacons.items() if offers_kind(beacon, "command"))
    offered = pythons_in(
        name for node in able if node in members for name in members[node].presence.features
    )
    if offered and spec.python not in offered:
        raise MeshError(
            "no-candidates",
            f"no node offers Python {spec.python}; the nodes offer {', '.join(offered)}. Use one "
            "of these, or start a node with `meshd up --python PATH`",
        )


def _example_refusal(
    context: RequestContext, spec: JobSpec, unable: list[NodeId], refused: dict[NodeId, str]
) -> str:
    """Explain why one node cannot run a job, preferring a node that the job names.

    Among several nodes, an unmet constraint says more than a lack of slots, which may be intended.
    """
    named = [node for node in unable if node in spec.placement.nodes]
    node = min(named or unable, key=lambda each: each not in refused)
    if node in refused:
        reason = key_refusal(context.node.cluster.directory, node, spec) or refused[node]
    elif node in drained_nodes(context):
        reason = NodeCondition.DRAINED.sentence
    else:
        reason = "it has no slots, or accepts no jobs of other nodes"
    return keyed(t"{context.names.name_of(node)}: {reason}")


def needs_one_accelerator(spec: JobSpec) -> bool:
    """Return whether a job that allows any accelerator must be pinned to a single kind.

    That is so if its results are verified by exact comparison, because different accelerators round
    the last bits differently.
    """
    return spec.accelerator == ANY_ACCELERATOR and spec.verify != "none" and not spec.tolerance


def common_accelerator(context: RequestContext, spec: JobSpec, nodes: list[NodeId]) -> str:
    """Return the best accelerator that enough of `nodes` have to run every copy of a shard.

    The fallback is the CPU.
    """
    members = context.node.cluster.directory.members
    copies = rule_of(spec.verify).copies
    counts = Counter(
        name for node in nodes for name in accelerators_in(members[node].presence.features)
    )
    return next((name for name in best_first(counts) if counts[name] >= copies), CPU)


def release_warnings(context: RequestContext, spec: JobSpec) -> list[str]:
    """Return warnings about keys that nodes cannot honour: memory, estimates, or newer ones."""
    has_sizes = any(is_sized(work.limits) for work in spec.works)
    sizes = size_warnings(context, spec, _usable_beacons(context, spec)) if has_sizes else []
    sizes += estimate_warnings(spec)
    return sizes + reuse_warnings(context, spec)


def retirement_warnings(context: RequestContext, risk: str, until: Instant | None) -> list[str]:
    """Return a warning if this node retires before something that is started on it has to end.

    Args:
        risk: A clause that says what is then lost.
        until: The deadline of what is started, or None if it has none.
    """
    departure = context.node.cluster.outages.departures.get(context.me)
    if departure is None or departure.finish <= context.clock.now():
        return []
    if until is not None and until <= departure.last_contact:
        return []
    last = format_time(departure.last_contact)
    return [f"this node retires, and has no contact after {last}: {risk}; start it on another node"]


def resolve_placement(context: RequestContext, spec: JobSpec) -> JobSpec:
    """Resolve a submitted job's operator, and start an undated moving region now.

    Raises:
        MeshError: An error of `resolve_operator`.
    """
    placement = spec.placement
    if not spec.beside:  # Only nodes of this operator have its resident programs.
        placement = resolve_operator(context, placement, placement.nodes)
    region = placement.region
    if region is not None and region.speed_km_h and not region.at:
        placement = replace(placement, region=replace(region, at=context.clock.now()))
    return replace(spec, placement=placement)


def drained_nodes(context: RequestContext) -> set[NodeId]:
    """Return the nodes that have announced a drain, except those that have since left or died."""
    node = context.node
    return {
        member
        for member in sorted(node.cluster.directory.drained)
        if node.membership.verdict(member) not in ("left", "gone")
    }
