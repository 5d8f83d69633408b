"""Tests of jobs, resident programs and claims on whole simulated nodes that have GPUs."""

import dataclasses
from itertools import combinations

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from meshd.core import GpusClaimed, GpusReleased, GrantGpus, JobCancelled, ProbeGpu, RunShard
from meshd.core.gpus import GpuGrant
from meshd.core.job_requests import JobSubmission
from meshd.core.residents import StartResident, StopResident
from meshd.node.requests.context import CallContext, EventClock
from meshd.node.requests.job_waits import JobWaits
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.queue_forecast import NodeRun, queue_waits
from meshd.scheduler.placement.queue_room import GPU_QUEUE_MAX
from meshd.scheduler.placement.wait import Awaited
from protocols.errors import MeshError
from protocols.features import NODE_FEATURES, V12
from protocols.gpus import GpuDemand, NodeGpus, gpus_in, installed_gpus_in
from protocols.jobspec import JobSpec, Limits, ResidentSpec, ShardSpec
from protocols.receipt import read_receipt
from protocols.types import SECOND
from sim.engine.modelled_residents import resident_command
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.residents.resident_fleet import Fleet
from tests.sim.metrics.small_runs import run
from tests.sim.sample_worlds import LIGHT, START

ONE = Limits(gpus=1, wall_s=1_000)
CUDA = (*NODE_FEATURES, "accelerator.cuda")
OLD_CUDA = tuple(each for each in CUDA if each != V12)


class GpuFleet(Fleet):
    """Fully linked nodes of four slots, with the given number of GPUs of 1,000 MB on each."""

    def __init__(self, features=None, **gpus):
        self.world = world = World(1, start=START, physics=WorldOptions(allow_commands=True))
        self._numbers = iter(range(1_000, 2_000))
        for name, count in gpus.items():
            host = world.add(name, work=WorkPolicy(4, ("command", "onnx"), gpus=(1_000,) * count))
            own = (features or {}).get(name, host.config.features)
            host.config = dataclasses.replace(host.config, features=own)
        self.effects = []
        for kind in (RunShard, GrantGpus, ProbeGpu):
            world.handlers[kind] = self._watching(world.handlers[kind])
        world.start()
        for here, there in combinations(gpus, 2):
            world.connect(here, there, LIGHT)
        self.wait(3)

    def _watching(self, handle):
        def watch(host, effect):
            self.effects.append((host.name, (self.world.now - START) / SECOND, effect))
            handle(host, effect)

        return watch

    def seen(self, kind):
        return [(name, at, effect) for name, at, effect in self.effects if type(effect) is kind]

    def spec(self, limits=ONE, shards=1, seconds=10.0, kind="command", on="", **keys):
        own = tuple(ShardSpec(command=("run", str(number))) for number in range(shards))
        keys = {"guardians": 1, "retries": 0, "deadline_s": 2_000.0} | keys
        spec = JobSpec("job", kind, own, limits=limits, estimate_s=seconds, **keys)
        nodes = tuple(self.world.host(name).id for name in on)
        return replace(spec, placement=replace(spec.placement, nodes=nodes))

    def submit(self, *arguments, at="a", **keys):
        return self.world.submit(at, self.spec(*arguments, **keys))

    def request(self, *arguments, **keys):
        """Submit a job as the API does, and return its warnings."""
        spec = msgpack.encode(self.spec(*arguments, **keys))
        return self.ask(JobSubmission(f"j{next(self._numbers)}", spec), wait_s=3)

    def status(self, job):
        return self.world.job(job).row.status

    def wait_of(self, job):
        return JobWaits(CallContext(self.world.node("a"), EventClock(self.world.now))).of(job)

    def holders(self, name):
        """Return who has each GPU of a node: "shard", or the name of a claim."""
        pool = self.world.node(name).scheduler.gpus.pool
        lent = [("shard", loan) for loan in pool.loans]
        lent += [(holder, claim) for holder, claim in pool.claims.items() if claim.is_granted]
        devices = range(len(pool.sizes_mb))
        return [tuple(holder for holder, loan in lent if at in loan.devices) for at in devices]

    def features_of(self, name):
        members = self.world.node("a").cluster.directory.members
        return members[self.world.host(name).id].presence.features

    def reside(self, limits, word="one", *, updates=False):
        shard = ShardSpec(command=resident_command("good"))
        settings = ResidentSpec(healthy_after_s=3)
        job = JobSpec(
            "fire", "command", (shard,), limits=limits, resident=settings, env={"W": word}
        )
        nodes = (self.world.host("b").id,)
        self.ask(StartResident("fire", msgpack.encode(job), nodes, ("b",), updates, named=nodes))

    def claim(self, name, demand, at="a"):
        self.world.inject(self.world.host(at), GpusClaimed(name, demand, ""))
        self.wait(0.1)

    def grants(self):
        return [(each.claim, each.grant) for _, _, each in self.seen(GrantGpus)]


# --- placement ------------------------------------------------------------------------------------


def test_a_shard_goes_to_the_free_gpu_and_not_to_the_idle_slots():
    fleet = GpuFleet(a=0, b=1, c=1, d=1)
    fleet.submit(on="b", at="b", seconds=100.0)
    fleet.submit(on="c", at="c", seconds=100.0)
    fleet.submit(Limits(), on="d", at="d", shards=3, seconds=50.0)
    fleet.wait(1)
    job = fleet.submit()
    fleet.wait(10.5)
    row = fleet.world.job(job).rows[0]
    assert fleet.status(job) == "completed" and fleet.world.name_of(row.holder) == "d"
    assert read_receipt(row.receipt).gpu_use.gpus == 1 and not row.replaced


def test_a_gpu_that_becomes_free_steals_from_a_node_with_idle_slots():
    fleet = GpuFleet(a=0, b=1, c=1)
    fleet.claim("model", GpuDemand(1), at="c")
    fleet.submit(shards=4, seconds=30.0)
    fleet.wait(5)
    fleet.world.inject(fleet.world.host("c"), GpusReleased("model"))
    fleet.wait(3)
    assert [name for name, _, _ in fleet.seen(RunShard)] == ["b", "c"]


@pytest.mark.long
def test_a_long_queue_for_the_gpu_leaves_room_for_work_without():
    fleet = GpuFleet(a=1)
    waiting = fleet.submit(shards=70, seconds=3.0)
    fleet.wait(2)
    assert fleet.world.node("a").scheduler.runner.schedule.waiting == GPU_QUEUE_MAX
    plain = fleet.submit(Limits(), shards=3, seconds=1.0)
    fleet.wait(1.5)
    assert fleet.status(plain) == "completed"
    fleet.wait(210)
    assert fleet.status(waiting) == "completed"


def test_every_tiny_shard_of_a_batch_gets_its_own_grant():
    fleet = GpuFleet(a=0, b=1)
    job = fleet.submit(shards=150, seconds=0.002)
    fleet.wait(3)
    assert fleet.status(job) == "completed" and not fleet.world.job(job).replaced
    assert {(name, order.gpus) for name, _, order in fleet.seen(RunShard)} == {
        ("b", GpuGrant((0,)))
    }


def test_a_user_is_charged_for_the_slots_that_a_gpu_stands_for():
    fleet = GpuFleet(a=2)
    fleet.world.submit("a", fleet.spec(), user="ann")
    fleet.world.submit("a", fleet.spec(Limits()), user="bob")
    fleet.wait(1)
    shares = fleet.world.node("a").scheduler.coordinator._waits.queue.shares
    ann, bob = (shares.used_ns(f"{fleet.world.host('a').id}/{user}") for user in ("ann", "bob"))
    assert (ann, bob) == (20 * SECOND, 10 * SECOND)


@pytest.mark.parametrize("at", ["a", "b"])
def test_a_job_says_that_it_waits_for_a_gpu(at):
    fleet = GpuFleet(a=1, b=1)
    fleet.submit(on=at, seconds=30.0)
    fleet.wait(1)
    job = fleet.submit(on=at)
    fleet.wait(1)
    assert fleet.wait_of(job).message.startswith(f"waits for a GPU on {at} behind 1 shard")


@pytest.mark.parametrize(
    ("keys", "granted"),
    [
        ({"accelerator": "cuda"}, {"b": True, "d": False}),
        ({"accelerator": "any"}, {"a": False, "b": True, "c": False, "d": False}),
        ({"limits": ONE}, {"b": True}),
        ({}, dict.fromkeys("abcd", False)),
    ],
)
def test_a_model_on_cuda_takes_a_gpu_except_on_a_node_of_the_previous_release(keys, granted):
    fleet = GpuFleet({"b": CUDA, "c": CUDA, "d": OLD_CUDA}, a=0, b=1, c=0, d=0)
    fleet.world.node("d").scheduler.runner.admission.ask_for_gpus = lambda *_: None
    job = fleet.submit(**{"limits": Limits(), "kind": "onnx", "shards": 16, "seconds": 1.0} | keys)
    fleet.wait(18)
    assert fleet.status(job) == "completed"
    runs = [(name, order) for name, _, order in fleet.seen(RunShard)]
    assert {(name, bool(order.gpus)) for name, order in runs} == set(granted.items())
    assert all(order.options.accelerator != "cpu" for _, order in runs if order.gpus)


def test_a_model_for_any_accelerator_runs_on_the_cpu_while_the_gpu_is_claimed():
    fleet = GpuFleet({"a": CUDA, "b": CUDA}, a=1, b=1)
    for name in "ab":
        fleet.claim("model", GpuDemand(1), at=name)
    job = fleet.submit(Limits(), kind="onnx", accelerator="any")
    fleet.wait(11)
    assert fleet.status(job) == "completed"


# --- admission ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        (
            {"limits": Limits(gpus=3)},
            "needs 3 GPUs, .* b has 2 GPUs of 1,000 MB; lower limits.gpus",
        ),
        ({"limits": Limits(gpu_memory_mb=1_001)}, "1,001 MB of a GPU, .* limits.gpu_memory_mb"),
        ({"on": "a"}, "placement rules out b"),
    ],
)
def test_a_job_that_no_node_has_the_gpus_for_is_refused(keys, words):
    with pytest.raises(MeshError, match=words):
        GpuFleet(a=0, b=2).request(**keys)


def test_the_nodes_that_are_too_old_to_guard_a_job_are_named():
    fleet = GpuFleet({"b": OLD_CUDA, "c": OLD_CUDA}, a=1, b=0, c=0)
    assert "b, c cannot guard a job with limits.gpus" in fleet.request(guardians=3)[-1]


# --- sick GPUs ------------------------------------------------------------------------------------


def test_a_sick_gpu_costs_no_retry_and_its_shards_go_elsewhere():
    fleet = GpuFleet(a=0, b=1, c=1)
    job = fleet.submit(shards=4)
    fleet.wait(3)
    fleet.world.host("b").gpus.fail(0, "errors")
    fleet.wait(40)
    assert fleet.status(job) == "completed"
    assert {fleet.world.name_of(row.holder) for row in fleet.world.job(job).rows} == {"c"}
    assert fleet.holders("b") == [()]


def test_work_waits_for_a_withdrawn_gpu_which_is_probed_with_backoff():
    fleet = GpuFleet(a=0, b=1)
    fleet.world.host("b").gpus.fail(0, "lost")
    fleet.wait(11)
    features = fleet.features_of("b")
    assert (gpus_in(features), installed_gpus_in(features)) == (NodeGpus(), NodeGpus(1, 1_000))
    fleet.request()
    job = fleet.result.job
    fleet.wait(40)
    wait = fleet.wait_of(job)
    assert wait.reason == "gpu" and "on b" in wait.message and "[gpu-shortage]" in wait.message
    fleet.world.host("b").gpus.repair()
    fleet.wait(60)
    assert fleet.status(job) == "completed"
    assert [round(at) for _, at, _ in fleet.seen(ProbeGpu)] == [15, 26, 47, 88]


# --- claims and resident programs -----------------------------------------------------------------


def test_a_claim_waits_for_the_running_shard_but_not_for_the_queued_ones():
    fleet = GpuFleet(a=1)
    job = fleet.submit(shards=3)
    fleet.wait(1)
    fleet.claim("old", GpuDemand(1))
    assert not fleet.grants()
    fleet.wait(20)
    assert fleet.grants() == [("old", GpuGrant((0,)))] and len(fleet.seen(RunShard)) == 1
    assert "[gpus-reserved]" in fleet.wait_of(job).message
    fleet.claim("new", GpuDemand(1))
    assert fleet.grants()[-1] == ("new", None)
    fleet.world.inject(fleet.world.host("a"), GpusReleased("old"))
    fleet.wait(30)
    assert fleet.status(job) == "completed"


def test_a_shard_is_handed_back_if_a_waiting_claim_gets_the_only_gpu_that_it_fits():
    fleet = GpuFleet(a=2)
    fleet.claim("small", GpuDemand(1, 500))
    fleet.submit(Limits(gpu_memory_mb=400, wall_s=1_000), seconds=100.0)
    first = fleet.submit(seconds=200.0)
    fleet.wait(1)
    fleet.claim("other", GpuDemand(1, 500))
    whole = fleet.submit()
    fleet.wait(1)
    fleet.world.inject(fleet.world.host("a"), JobCancelled(first))
    fleet.wait(12)
    assert fleet.grants()[-1] == ("other", GpuGrant((1,), 500))
    assert "[gpus-reserved]" in fleet.wait_of(whole).message


def test_a_sick_gpu_is_withdrawn_from_a_claim_but_stays_lent_until_its_release():
    fleet = GpuFleet(a=1)
    fleet.claim("model", GpuDemand(1, 400))
    fleet.world.host("a").gpus.fail(0, "lost")
    fleet.wait(11)
    assert fleet.grants() == [("model", GpuGrant((0,), 400)), ("model", None)]
    assert fleet.holders("a") == [("model",)]


def test_a_resident_program_waits_for_a_shard_and_then_shares_its_gpu():
    fleet = GpuFleet(a=0, b=1)
    fleet.submit()
    fleet.wait(1)
    fleet.reside(Limits(gpu_memory_mb=600))
    assert fleet.states() == "b waiting 1"
    assert "600 MB of a GPU: running shards" in fleet.shown()["b"].error
    small = fleet.submit(Limits(gpu_memory_mb=400))
    large = fleet.submit(Limits(gpu_memory_mb=401))
    fleet.wait(25)
    assert fleet.states() == "b running 1" and not fleet.shown()["b"].error
    assert (fleet.status(small), fleet.status(large)) == ("completed", "running")
    fleet.ask(StopResident("fire"))
    fleet.wait(25)
    assert fleet.status(large) == "completed" and fleet.holders("b") == [()]


@pytest.mark.parametrize("limits", [Limits(gpus=1), Limits(gpu_memory_mb=900), Limits()])
def test_a_resident_program_is_updated_on_a_node_with_one_gpu(limits):
    fleet = GpuFleet(a=0, b=1)
    fleet.reside(Limits(gpus=1))
    fleet.wait(5)
    fleet.submit(seconds=100.0)
    fleet.wait(1)
    fleet.reside(limits, "two", updates=True)
    fleet.wait(6)
    assert fleet.states() == "b running 2"
    assert len(fleet.world.node("b").scheduler.gpus.pool.claims) == limits.gpu_demand.gpus


def test_a_resident_program_moves_off_a_sick_gpu_without_a_failure():
    fleet = GpuFleet(a=0, b=2)
    fleet.reside(Limits(gpus=1))
    fleet.wait(5)
    fleet.world.host("b").gpus.fail(0, "errors")
    fleet.wait(10)
    assert fleet.states() == "b running 1" and not fleet.shown()["b"].restarts
    assert fleet.holders("b") == [(), (fleet.row("b").gpu_claim,)]


@pytest.mark.long
@pytest.mark.parametrize("free", "bc")
@pytest.mark.parametrize(
    "holder", ['do = "start-resident"', 'do = "serve", name = "other", estimate_s = 50']
)
def test_a_service_finds_the_node_whose_gpu_is_free(free, holder, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    busy = "bc".replace(free, "")
    on = f'"{busy}"' if "resident" in holder else f'["{busy}"]'
    _, outcome = run(f"""
        members = ["a", "b", "c"]
        duration = "25s"
        cables = [{{ between = ["a", "b"] }}, {{ between = ["a", "c"] }}]
        node.slots = 4
        hardware = [{{ nodes = ["b", "c"], gpus = 1 }}]
        timeline = [
            {{ at = "2s", from = "a", gpus = 1, on = {on}, {holder} }},
            {{ at = "6s", from = "a", gpus = 1, do = "serve", turns = 3, every = "1s" }},
        ]
    """)
    assert outcome.counters["service_turns"] == 3


@pytest.mark.parametrize(("gpu_share", "awaited"), [(0.5, Awaited.SLOT), (1, Awaited.GPU)])
def test_a_shard_for_which_a_gpu_is_free_waits_only_for_a_slot(gpu_share, awaited):
    queued = NodeRun(("job", 1), 5, None, 1, 10, gpu_share=gpu_share)
    running = queued._replace(key=("job", 0), ends_at=10)
    ((_, wait),) = queue_waits("node", [running, queued], slots=1, now=0)
    assert wait.reason is awaited
