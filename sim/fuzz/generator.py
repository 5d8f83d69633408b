"""Generation of a random scenario from a seed: topology, workload and a subset of all faults.

A new part of the generator must use its own random stream, so that the other parts of each seed's
scenario stay the same, and so that it occurs independently of them.

The shape of the mesh, the workload and the faults are chosen independently. To save time, only
meshes of up to seven nodes get a backlog, streams or served models. Nodes may be lost for good, but
the remaining ones always stay connected.

These kinds of seeds are special:

- One in 16: a lattice.
- One in 16 (`--passes`): a fleet of up to three satellites without lasers, with orbits of 35 to 240
  minutes. Some with a fixed sky also run a service.
- One fleet in three (`--versions`): up to five versions of the sky, with faults around their
  publication.
- Three fleets in four, and one other mesh in eight (`--truth`): wrong passes or clocks, but never a
  later catalogue.
- One in 12, except fleets (`--overload`): links of at most 4 Mb/s, which are offered 1.5 to 10
  times their rate.
- One in 3, except the first 1,000 of each million: larger and unequal budgets for transfers.
- One in 3 below 3,000,000, except constellations and the first 140 of each million: a resident
  program, with good and bad updates and stops. Most also get takeovers, reverts and nodes that are
  taken out.
- One in 6, except fleets, overloads and the first 140 of each million: a job whose model is large
  enough to travel in runs, just before a fault.
- One in 4, except fleets, absences and 4,000,000 to 5,999,999: full, locked or hanging disks.
- 500,000 to 999,999: restores from backups.
- 1,000,000 to 1,999,999 (`--cluster`): unequal nodes, and jobs with different users, priorities,
  cores and memory. Some small clusters also get jobs that provoke backfilling.
- All others from 2,000,000 (`--unattended`): standing jobs with small disks, flipped bits, wrong
  dates and expiring certificates.
- 3,000,000 to 3,999,999 (`--chains`): faults that strike while jobs publish, follow and reuse
  outputs.
- 4,000,000 to 4,999,999: a wiped node that meets peers with an outdated state.
- 5,000,000 to 5,999,999: silences of 1 to 10 s, which must not stop the long shards that are
  running.
- 6,000,000 to 6,999,999: a service with guardians, under partitions and lost disks.
- 7,000,000 to 7,999,999: a node that is away while its job ends, often until after the deadline.
- 8,000,000 to 8,999,999: a cluster with GPUs, which work takes whole or in parts, and which fail.
- 9,000,000 to 9,999,999: a user's HTTP server, with updates, handovers and faults.
- 10,000,000 to 10,999,999: versions of a file on slow links, with lost and damaged bases.
"""

import itertools
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.errors import InputError
from protocols.types import SECOND
from sim.engine.random_streams import random_stream
from sim.faults.registry import (
    ANNOUNCED_OUTAGE,
    CREDENTIAL_LIES,
    IDENTITY_LIES,
    Fault,
    FaultScope,
    format_seconds,
    sample_faults,
)
from sim.fuzz.absences import ABSENCE_SEEDS, absence_scenario
from sim.fuzz.applications import application_actions
from sim.fuzz.budgets import BUDGETS_FIRST_SEED, with_budgets, with_smallest_budget
from sim.fuzz.chains import CHAIN_SEEDS, ChainScenario
from sim.fuzz.cluster import BACKFILLS_FIRST_SEED, CLUSTER_FIRST_SEED, with_backfill, with_cluster
from sim.fuzz.fleet_services import with_fleet_service
from sim.fuzz.gpus import GPU_SEEDS, with_gpus_and_faults
from sim.fuzz.large_jobs import LARGE_JOBS_FIRST_SEED, large_jobs
from sim.fuzz.lasting import BUSY_MEMBERS_MAX, LastingFaults
from sim.fuzz.ledger_programs import with_programs
from sim.fuzz.ledgers import LEDGER_SEEDS, ledger_scenario
from sim.fuzz.lost_disks import LOST_DISK_SEEDS, LostDiskScenario
from sim.fuzz.overload import with_burst, with_overload, with_thin_links
from sim.fuzz.packs import PACK_SEEDS, pack_scenario
from sim.fuzz.pass_errors import draw_truth
from sim.fuzz.passes import PassScenario
from sim.fuzz.recovery_time import RECOVERY_S, with_recovery_time
from sim.fuzz.removals import REMOVALS_FIRST_SEED, with_removal
from sim.fuzz.residents import RESIDENTS_FIRST_SEED, with_fleet_changes, with_residents
from sim.fuzz.restores import RESTORES_FIRST_SEED, with_restore
from sim.fuzz.servers import SERVER_SEEDS, server_scenario
from sim.fuzz.shared_work import with_shared_work
from sim.fuzz.shortages import with_shortages
from sim.fuzz.sick_disks import with_sick_disks
from sim.fuzz.silences import SILENCE_SEEDS, silence_scenario
from sim.fuzz.sky_updates import SkyUpdateScenario
from sim.fuzz.topologies import (
    LASTING_UNTIL,
    RandomTopology,
    generate_lattice_topology,
    generate_sky_topology,
    generate_topology,
)
from sim.fuzz.unattended import UNATTENDED_FIRST_SEED, UnattendedNodes, small_mesh
from sim.scenario.actions import Action, Serve, Slow, Submit
from sim.scenario.schema import LetterFlow, LinkRules, Liveness, NodeRules, PacketFlow, Scenario

FAULTS_BEGIN_S = 10
"""Earliest time at which a generated fault begins, in seconds after the start."""

FAULTS_END_S = 60
"""Time at which all generated faults have ended, in seconds after the start."""

LATTICE_SHARE = 1 / 16
"""Probability that the mesh of a seed is a lattice."""

PASSES_SHARE = 1 / 16
"""Probability that a seed is a fleet without lasers, with gaps of hours (passes.py)."""

VERSIONS_SHARE = 1 / 3
"""Probability that such a fleet has orbits, and a sky that changes (sky_updates.py)."""

FLEET_TRUTH_SHARE = 3 / 4
"""Probability that the passes or clocks of such a fleet differ from its plan."""

MESH_TRUTH_SHARE = 1 / 8
"""Probability that the contacts or clocks of any other mesh do, unless it is a lattice."""

MESH_ERROR_S = 10
"""Maximum of each error of a contact in such a mesh, where contacts last 8 to 60 s."""

OVERLOAD_SHARE = 1 / 12
"""Probability that a mesh other than a fleet has slow links and overload (overload.py)."""

BURST_SHARE = 0.15
"""Share of the overloaded seeds in which one flow sends 21 MB at once."""

THIN_SHARE = 3 / 4
"""Probability that such a mesh also has thin links, if it has explicit contacts."""


@dataclass(frozen=True, slots=True)
class GeneratedScenario:
    """A random scenario, with its seed, its topology's shape and the count of each kind
    of fault.
    """

    seed: int
    scenario: Scenario
    shape: str
    faults: Counter[str]


def generate_scenario(seed: int) -> GeneratedScenario:
    """Generate the random scenario of a seed. The same seed always gives the same scenario."""
    # The parts below assume faults of seconds, and distant deadlines.
    if seed in ABSENCE_SEEDS:
        return _drawn_by(absence_scenario, seed, "absences", "absence")
    if seed in SERVER_SEEDS:
        return _drawn_by(server_scenario, seed, "servers", "server")
    if seed in PACK_SEEDS:
        return _drawn_by(pack_scenario, seed, "packs", "packs")
    drawn = _generate_without_removal(seed)
    scenario = drawn.scenario
    if seed % CLUSTER_FIRST_SEED >= REMOVALS_FIRST_SEED:
        scenario = with_removal(random_stream(seed, "removals"), scenario)
    if drawn.shape not in ("passes", "lost disk", "silences"):
        scenario = with_sick_disks(random_stream(seed, "sick disks"), scenario, drawn.faults)
        scenario = with_shortages(random_stream(seed, "shortages"), scenario, drawn.faults)
    if drawn.shape != "passes":  # The duration of a fleet already covers its `fleet_recovery_s`.
        scenario = with_recovery_time(scenario)
    if seed % CLUSTER_FIRST_SEED >= BUDGETS_FIRST_SEED:
        scenario = with_budgets(random_stream(seed, "budgets"), scenario)
    else:
        scenario = with_smallest_budget(scenario)
    may_have_residents = seed < CHAIN_SEEDS.start or seed in GPU_SEEDS
    if seed % CLUSTER_FIRST_SEED >= RESIDENTS_FIRST_SEED and may_have_residents:
        scenario = with_residents(random_stream(seed, "residents"), scenario)
        scenario = with_fleet_changes(random_stream(seed, "fleet changes"), scenario)
    scenario = with_shared_work(random_stream(seed, "shared work"), scenario)
    if seed in GPU_SEEDS:
        scenario = with_gpus_and_faults(random_stream(seed, "gpus"), scenario, drawn.faults)
        scenario = with_recovery_time(scenario)
    return GeneratedScenario(seed, scenario, drawn.shape, drawn.faults)


def _drawn_by(
    draw: Callable[[Random, str, Counter[str]], Scenario], seed: int, stream: str, shape: str
) -> GeneratedScenario:
    faults = Counter[str]()
    scenario = draw(random_stream(seed, stream), f"swarm-{seed}", faults)
    return GeneratedScenario(seed, scenario, shape, faults)


def _generate_without_removal(seed: int) -> GeneratedScenario:
    if seed in LOST_DISK_SEEDS:
        loss = LostDiskScenario(random_stream(seed, "lost disks"))
        return GeneratedScenario(seed, loss.draw(f"swarm-{seed}"), "lost disk", loss.faults)
    if seed in SILENCE_SEEDS:
        return _drawn_by(silence_scenario, seed, "silences", "silences")
    if seed in LEDGER_SEEDS:
        faults = Counter[str]()
        ledger = ledger_scenario(random_stream(seed, "ledgers"), f"swarm-{seed}", faults)
        ledger = with_programs(random_stream(seed, "ledger programs"), ledger)
        return GeneratedScenario(seed, ledger, "ledger", faults)
    if seed in CHAIN_SEEDS:
        chain = ChainScenario(random_stream(seed, "chains"))
        draw = chain.reruns if seed % 2 else chain.one_job
        return GeneratedScenario(seed, draw(f"swarm-{seed}"), "chain", chain.faults)
    if seed in GPU_SEEDS:
        return _generate_mesh_scenario(seed)
    if seed >= UNATTENDED_FIRST_SEED:
        return _generate_unattended_scenario(seed)
    rng = random_stream(seed, "passes")
    errors = random_stream(seed, "truth")
    if rng.random() < PASSES_SHARE:
        own_errors = errors if errors.random() < FLEET_TRUTH_SHARE else None
        fleet: PassScenario | SkyUpdateScenario = PassScenario(rng, own_errors)
        if _has_versions(seed):
            fleet = SkyUpdateScenario(random_stream(seed, "sky updates"), own_errors)
        scenario = fleet.draw(f"swarm-{seed}")
        if isinstance(fleet, PassScenario):
            scenario = with_fleet_service(random_stream(seed, "services"), scenario, fleet.stations)
        return GeneratedScenario(seed, scenario, "passes", fleet.faults)
    mesh = _generate_mesh_scenario(seed)
    if seed % CLUSTER_FIRST_SEED >= RESTORES_FIRST_SEED:
        restored = with_restore(random_stream(seed, "restores"), mesh.scenario, mesh.faults)
        mesh = GeneratedScenario(seed, restored, mesh.shape, mesh.faults)
    if errors.random() >= MESH_TRUTH_SHARE or mesh.shape == "lattice":
        return mesh
    limit_s = MESH_ERROR_S if mesh.scenario.contacts or mesh.shape == "sky" else 0
    scenario = replace(mesh.scenario, truth=draw_truth(errors, limit_s, mesh.faults))
    return GeneratedScenario(seed, scenario, mesh.shape, mesh.faults)


def select_seeds(
    first: int,
    count: int,
    *,
    passes: bool = False,
    truth: bool = False,
    overload: bool = False,
    versions: bool = False,
) -> list[int]:
    """Return `count` seeds from `first` on, skipping those whose scenarios lack what is asked for.

    Args:
        passes: Whether the scenario must be a fleet with gaps of hours.
        truth: Whether it must have a `[truth]`.
        overload: Whether it must have slow links and flows that overload them.
        versions: Whether it must be a fleet whose sky changes.

    Raises:
        InputError: "bad-options" if both a fleet and `overload` are asked for.
    """
    if (passes or versions) and overload:
        option = "--passes" if passes else "--versions"
        raise InputError("bad-options", f"no fleet is overloaded: give {option} or --overload")

    def is_wanted(seed: int) -> bool:
        is_fleet = random_stream(seed, "passes").random() < PASSES_SHARE
        if versions and not (is_fleet and _has_versions(seed)):
            return False
        share = FLEET_TRUTH_SHARE if is_fleet else 0 if _is_lattice(seed) else MESH_TRUTH_SHARE
        has_truth = random_stream(seed, "truth").random() < share
        is_loaded = not is_fleet and random_stream(seed, "overload").random() < OVERLOAD_SHARE
        return (is_fleet or not passes) and (has_truth or not truth) and (is_loaded or not overload)

    return list(itertools.islice(filter(is_wanted, itertools.count(first)), count))


def _generate_unattended_scenario(seed: int) -> GeneratedScenario:
    """Generate a small mesh with standing jobs, and with some of the usual work and faults."""
    rng = random_stream(seed, "unattended")
    scenario, scope = small_mesh(rng, f"swarm-{seed}")
    mesh = RandomTopology("star", scope.names, scope.edges, {})
    faults, timeline = sample_faults(rng, scope) if rng.random() < 0.6 else (Counter[str](), [])
    jobs = (*_jobs(rng, mesh), *_pipelines(rng, mesh)) if rng.random() < 0.5 else ()
    scenario = replace(
        scenario,
        letters=_letters(rng, mesh),
        jobs=_with_checkpoints(rng, _with_verification(rng, jobs)),
        timeline=tuple(timeline),
    )
    scenario = UnattendedNodes(rng, scope, faults).added_to(scenario)
    scenario = replace(scenario, method=_method(mesh, faults))
    return GeneratedScenario(seed, scenario, "unattended", faults)


def _generate_mesh_scenario(seed: int) -> GeneratedScenario:
    """Generate a scenario of a few minutes, in a mesh whose gaps last seconds at most."""
    rng = random_stream(seed, "swarm")
    mesh = _mesh(seed, rng, FAULTS_END_S + RECOVERY_S)
    stations = tuple(mesh.fields.get("stations", ()))
    scope = FaultScope(mesh.members, mesh.edges, FAULTS_BEGIN_S, FAULTS_END_S - 1, stations)
    faults, timeline = sample_faults(rng, scope)
    node, more_faults = _node_rules(seed, mesh, scope, faults)
    timeline += more_faults
    contact_light = f"{rng.choice((2, 5, 15))}ms"
    link = _link_rules(rng, mesh)
    commit = f"{rng.choice((0, 0, 2, 10, 80))}ms"
    packets = _packets(rng, mesh) + _first_ping(random_stream(seed, "first ping"), mesh)
    letters = _letters(rng, mesh)
    jobs = _all_jobs(seed, rng, mesh, timeline)
    lasting = LastingFaults(mesh, scope, jobs, faults, node)
    lasting.draw(seed)
    timeline += lasting.timeline
    watched_s = _watched_s(mesh, lasting)
    has_applications = mesh.shape != "lattice" and len(mesh.members) <= BUSY_MEMBERS_MAX
    applications = application_actions(seed, scope, timeline) if has_applications else []
    scenario = Scenario(
        name=f"swarm-{seed}",
        question="Does every invariant hold, whatever fails?",
        method=_method(mesh, faults),
        expectation="No invariant breaks, and the mesh recovers in time.",
        duration=f"{FAULTS_END_S + watched_s}s",
        contact_light=contact_light,
        link=link,
        node=replace(node, commit=commit, asleep=lasting.asleep),
        packets=packets,
        letters=letters,
        jobs=tuple(lasting.jobs),
        timeline=(*timeline, *applications),
        liveness=Liveness(f"{FAULTS_END_S}s", f"{watched_s}s"),
        sample_every=f"{FAULTS_END_S + watched_s}s",
        **mesh.fields,
    )
    return GeneratedScenario(seed, _loaded(seed, scenario, mesh, faults), mesh.shape, faults)


def _loaded(seed: int, scenario: Scenario, mesh: RandomTopology, faults: Counter[str]) -> Scenario:
    """Add overload and thin links to the scenarios of some seeds; count them in `faults`.

    The other seeds from `CLUSTER_FIRST_SEED` on become shared clusters instead.
    """
    rng = random_stream(seed, "overload")
    if rng.random() >= OVERLOAD_SHARE:
        if seed < CLUSTER_FIRST_SEED:
            return scenario
        rng = random_stream(seed, "cluster")
        scenario = with_cluster(rng, scenario, mesh.members, (FAULTS_BEGIN_S, FAULTS_END_S))
        return with_backfill(rng, scenario) if seed >= BACKFILLS_FIRST_SEED else scenario
    scenario = with_overload(rng, scenario, mesh.members, (FAULTS_BEGIN_S, FAULTS_END_S), faults)
    if rng.random() < THIN_SHARE:
        scenario = with_thin_links(rng, scenario, FAULTS_END_S, faults)
    if rng.random() < BURST_SHARE:
        scenario = with_burst(scenario)
    return replace(scenario, method=_method(mesh, faults))


def _method(mesh: RandomTopology, faults: Counter[str]) -> str:
    return f"A {mesh.shape} of {len(mesh.members)}; {_listed(faults)}."


def _node_rules(
    seed: int, mesh: RandomTopology, scope: FaultScope, faults: Counter[str]
) -> tuple[NodeRules, list[Action]]:
    """Generate the nodes' settings, and the services and faults that have random streams of their
    own. The faults are counted in `faults`.
    """
    operators_rng = random_stream(seed, "operators")
    operators = operators_rng.choice((0, 0, 1, 2))
    timeline = _lies(operators_rng, scope, CREDENTIAL_LIES, faults) if operators else []
    timeline += _lies(random_stream(seed, "deceits"), scope, IDENTITY_LIES, faults)
    timeline += _services(random_stream(seed, "services"), mesh) + _outages(seed, scope, faults)
    craft = random_stream(seed, "craft").choice(("none", "none", "none", mesh.craft))
    if craft != "none":
        timeline += _overruns(random_stream(seed, "overruns"), scope)
        faults["slow node"] += 1
    slots = 3 if operators > 1 else 1  # operators share a node's slots
    node = NodeRules(beats="frames", operators=operators, slots=slots, craft=craft)
    if "subset" in mesh.fields:  # Discovery by gossip is under test too.
        node = replace(node, roster="neighbours")
    return replace(node, whole=mesh.whole), timeline


def _all_jobs(
    seed: int, rng: Random, mesh: RandomTopology, timeline: list[Action]
) -> tuple[Submit, ...]:
    jobs = (*_jobs(rng, mesh), *_pipelines(random_stream(seed, "stages"), mesh))
    jobs = _with_verification(random_stream(seed, "verify"), jobs)
    jobs = _with_checkpoints(random_stream(seed, "saves"), jobs)
    jobs += _tiny_jobs(random_stream(seed, "bundles"), mesh, timeline)
    is_overloaded = random_stream(seed, "overload").random() < OVERLOAD_SHARE
    if is_overloaded or seed % CLUSTER_FIRST_SEED < LARGE_JOBS_FIRST_SEED:
        return jobs
    return jobs + large_jobs(random_stream(seed, "large jobs"), mesh.members, timeline)


def _watched_s(mesh: RandomTopology, lasting: LastingFaults) -> int:
    """Return the time for which a mesh runs after its faults, even if it has no work left.

    It is doubled if a job's sink is gone for good, since a sink is replaced after two minutes, and
    for a backlog that begins as the faults end. It is also doubled in a mesh with contact gaps,
    where a lease outlasts a lost message by minutes. It is four times as long if a node with such
    gaps is gone for good, which shows only when it has missed two passes.
    """
    windows = (each for each in mesh.fields.get("contacts", ()) if each.finish != LASTING_UNTIL)
    with_gaps = {name for window in windows for name in window.between}
    if with_gaps & lasting.gone:
        return 4 * RECOVERY_S
    loses_sink = any(job.sink in lasting.gone for job in lasting.jobs)
    return 2 * RECOVERY_S if with_gaps or loses_sink or lasting.has_backlog else RECOVERY_S


def _mesh(seed: int, rng: Random, lasts_s: int) -> RandomTopology:
    """Generate a topology: a lattice or part of a real constellation for some seeds, or a graph."""
    if _is_lattice(seed):
        return generate_lattice_topology(random_stream(seed, "lattice"), FAULTS_END_S, lasts_s)
    sky = random_stream(seed, "skies")
    if sky.random() < 1 / 8:
        return generate_sky_topology(sky, FAULTS_END_S, lasts_s)
    return generate_topology(rng, lasts_s + 600)


def _has_versions(seed: int) -> bool:
    return random_stream(seed, "sky versions").random() < VERSIONS_SHARE


def _is_lattice(seed: int) -> bool:
    return random_stream(seed, "lattices").random() < LATTICE_SHARE


def _link_rules(rng: Random, mesh: RandomTopology) -> LinkRules:
    loss = rng.choice((0.0, 0.0, 0.0, 0.02))
    return LinkRules(isl=mesh.isl, loss=loss, lost_frames="dropped", antennas=mesh.antennas)


def _lies(
    rng: Random, scope: FaultScope, lies: dict[str, Fault], faults: Counter[str]
) -> list[Action]:
    """Generate the actions of up to three of the given Byzantine faults; count them in `faults`."""
    timeline: list[Action] = []
    for name in rng.sample(sorted(lies), rng.randint(0, min(3, len(lies)))):
        timeline += lies[name].draw(rng, scope)
        faults[name] += 1
    return timeline


def _outages(seed: int, scope: FaultScope, faults: Counter[str]) -> list[Action]:
    """Generate two to five announced outages for one seed in eight; count them in `faults`."""
    rng = random_stream(seed, "outages")
    if rng.random() >= 1 / 8:
        return []
    faults[ANNOUNCED_OUTAGE.name] = count = rng.randint(2, 5)
    return [action for _ in range(count) for action in ANNOUNCED_OUTAGE.draw(rng, scope)]


def _packets(rng: Random, mesh: RandomTopology) -> tuple[PacketFlow, ...]:
    """Generate one to three packet flows: steady or bursty, one-way or pings, small or large."""
    flows = []
    for _ in range(rng.randint(1, 3)):
        burst = rng.random() < 0.3
        pairs = tuple((a, b) for a, b in (rng.sample(mesh.members, 2) for _ in range(3)))
        flows.append(
            PacketFlow(
                count=rng.randint(5, 25),
                rate_hz=1_000.0 if burst else round(rng.uniform(0.3, 3.0), 2),
                pairs=pairs,
                size_bytes=rng.choice((256, 20_000, 150_000) if burst else (64, 256, 20_000)),
                at=format_seconds(rng.uniform(5.0, FAULTS_END_S - 10)),
                lifetime=f"{rng.choice((2, 20, 60))}s",
                ping=rng.random() < 0.3,
                durable=rng.random() < 0.4,
            )
        )
    return tuple(flows)


def _first_ping(rng: Random, mesh: RandomTopology) -> tuple[PacketFlow, ...]:
    """Generate, for half of the lattices, a ping to a node whose presence is not known yet."""
    if mesh.shape != "lattice" or rng.random() < 0.5:
        return ()
    return (PacketFlow(count=1, pairs=((mesh.members[0], mesh.members[2]),), at="0s", ping=True),)


def _letters(rng: Random, mesh: RandomTopology) -> tuple[LetterFlow, ...]:
    """Generate up to two letter flows, each between one pair of nodes and usually ordered."""
    flows = []
    for _ in range(rng.choice((0, 1, 2))):
        a, b = rng.sample(mesh.members, 2)
        flows.append(
            LetterFlow(
                count=rng.randint(3, 12),
                pairs=((a, b),),
                rate_hz=round(rng.uniform(0.3, 5.0), 2),
                size_bytes=rng.choice((64, 256, 60_000)),
                stream=rng.choice(("", "s", "s")),
                at=format_seconds(rng.uniform(5.0, FAULTS_END_S - 10)),
            )
        )
    return tuple(flows)


def _jobs(rng: Random, mesh: RandomTopology) -> tuple[Submit, ...]:
    return tuple(
        Submit(
            source=rng.choice(mesh.members),
            sink=rng.choice(mesh.members),
            name=f"job {number}",
            shards=rng.randint(1, 6),
            estimate_s=round(rng.uniform(0.5, 9.0), 2),
            deadline_s=3_600.0,
            model_bytes=rng.choice((1_000, 100_000, 600_000)),
            input_bytes=rng.choice((100, 60_000)),
            at=format_seconds(rng.uniform(8.0, FAULTS_END_S - 5)),
        )
        for number in range(rng.choice((0, 1, 1, 2)))
    )


def _tiny_jobs(rng: Random, mesh: RandomTopology, faults: list[Action]) -> tuple[Submit, ...]:
    """Generate, for one seed in eight, a job of 120 tiny shards just before a fault begins.

    The job's batches of shards are then in flight when the fault strikes.
    """
    if rng.random() >= 1 / 8 or not faults:
        return ()
    at_s = parse_duration(rng.choice(faults).at) / SECOND - rng.uniform(0.1, 0.6)
    source, sink = rng.choices(mesh.members, k=2)
    job = Submit(source=source, sink=sink, name="tiny", shards=120, at=format_seconds(at_s))
    return (replace(job, estimate_s=0.005, deadline_s=3_600.0, model_bytes=1_000, input_bytes=100),)


def _pipelines(rng: Random, mesh: RandomTopology) -> tuple[Submit, ...]:
    """Generate up to two multi-stage jobs, whose shards consume the outputs of other shards."""
    return tuple(
        Submit(
            source=rng.choice(mesh.members),
            sink=rng.choice(mesh.members),
            name=f"pipeline {number}",
            shards=rng.randint(1, 3),
            stages=rng.randint(1, 4),
            gather=rng.random() < 0.5,
            estimate_s=round(rng.uniform(0.5, 5.0), 2),
            deadline_s=3_600.0,
            model_bytes=rng.choice((1_000, 100_000)),
            input_bytes=rng.choice((100, 60_000)),
            at=format_seconds(rng.uniform(8.0, FAULTS_END_S - 5)),
        )
        for number in range(rng.choice((0, 0, 1, 1, 2)))
    )


def _with_verification(rng: Random, jobs: tuple[Submit, ...]) -> tuple[Submit, ...]:
    """Give each job a random policy for verifying its results, which may be "none"."""
    rules = ("none", "none", "dup", "vote:3", "spot:0.5")
    return tuple(replace(job, verify=rng.choice(rules)) for job in jobs)


def _with_checkpoints(rng: Random, jobs: tuple[Submit, ...]) -> tuple[Submit, ...]:
    """Give each job whose results are not verified a random checkpoint interval, or none."""
    intervals_s = [rng.choice((0.0, 0.5, 1.0, 3.0)) for _ in jobs]
    return tuple(
        replace(job, checkpoint_s=interval_s) if job.verify == "none" else job
        for job, interval_s in zip(jobs, intervals_s, strict=True)
    )


def _services(rng: Random, mesh: RandomTopology) -> list[Action]:
    """Generate a stateful service with a limited number of turns, for one seed in four."""
    return [
        Serve(
            source=rng.choice(mesh.members),
            name=f"service-{number}",
            guardians=1,
            turns=rng.randint(3, 12),
            every=f"{rng.choice((1, 5))}s",
            estimate_s=round(rng.uniform(0.2, 4.0), 2),
            at=format_seconds(rng.uniform(8.0, FAULTS_END_S - 10)),
        )
        for number in range(rng.choice((0, 0, 0, 1)))
    ]


def _overruns(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a fault that slows the shards on all nodes, so they use more energy than planned."""
    speed = round(rng.uniform(0.1, 0.4), 2)
    at = format_seconds(rng.uniform(scope.begin_s, scope.finish_s - 20))
    return [Slow(nodes=scope.names, lag="0ms", speed=speed, at=at, lasting="20s")]


def _listed(faults: Counter[str]) -> str:
    return ", ".join(f"{count} x {name}" for name, count in sorted(faults.items()))
