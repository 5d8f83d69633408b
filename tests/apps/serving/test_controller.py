"""A controller adds replicas under load, replaces failed ones, and notifies its clients."""

from itertools import pairwise
from types import SimpleNamespace

import pytest

from meshd.apps.serving.logic.assignments import Handover
from meshd.apps.serving.logic.controller import CLIENTS_MAX, MISSED_MAX, ModelController
from meshd.apps.serving.logic.coverage import IsAllowed, PlaceCoverage
from meshd.apps.serving.logic.deployment import Deployment
from meshd.apps.serving.logic.replica_gpus import GPUS_TAKEN
from meshd.apps.serving.logic.restarts import QUIET_NS, ServerRestarts
from meshd.base.waits import REAL_TIME
from meshd.scheduler.placement.succession import Place
from protocols.jobspec import JobSpec, ShardSpec
from protocols.serve import (
    NOT_LOADED,
    Directory,
    Load,
    ModelPart,
    ModelSpec,
    ReplicaState,
    Unload,
    Usage,
)
from protocols.servers import ServerSpec
from protocols.types import SECOND, Cid, Instant, NodeId

A, B, C = map(NodeId, "abc")

ME = NodeId("me")
"""The node on which the controller runs."""

SHIP = NodeId("ship")
"""A client node."""
SPEC = ModelSpec(7, "m", "onnx", (ModelPart(Cid("x")),), 0)
"""A single-stage ONNX model for the controller to serve."""


class Hosts:
    """A controller with three fake nodes that reply to each `Load`. Node C is nearest to
    the ship.
    """

    reaches_all = False
    is_isolated = False

    def __init__(self, replicas_max: int = 1, deployment: Deployment | None = None) -> None:
        deployment = deployment or Deployment(SPEC, 0, replicas_max=replicas_max)
        self.controller = ModelController(ME, deployment, self, REAL_TIME)  # type: ignore[arg-type]
        self.refusals: dict[NodeId, str] = {}
        self.unfit: set[NodeId] = set()
        self.groups: dict[NodeId, str] = {}
        self.now = 0
        self.load = 0.0
        self.start_s = 0
        self.started_at: dict[NodeId, Instant] = {}
        self.passes: dict[NodeId, list[tuple[Instant, Instant]]] = {}
        self.loaded: set[NodeId] = set()
        self.faults: dict[NodeId, str] = {}
        self.directories: list[Directory] = []

    def coverage(self, place: Place, is_allowed: IsAllowed, now: Instant) -> PlaceCoverage:
        nodes = (C, B, A) if place.node == SHIP else (A, B, C)
        return PlaceCoverage(self.passes, {node: 0 for node in nodes if is_allowed(node)})

    def proximity(self, place: Place, now: Instant) -> None:
        return None

    def hosts(self, named: object) -> list[NodeId]:
        return [A, B, C]

    def rules(self, *_: object) -> SimpleNamespace:
        return SimpleNamespace(
            refusal=lambda node, now: self.refusals.get(node, ""),
            is_unfit=lambda node, now, lead_ns: node in self.unfit,
            spread_groups=lambda nodes: {n: self.groups[n] for n in nodes if n in self.groups},
            explain=lambda nodes, refusal: "".join(map(refusal, nodes)),
        )

    def is_pass_due(self, node: NodeId, now: Instant) -> bool:
        return False

    is_late = is_pass_due
    has_set = is_pass_due

    def load_refusal(self, node: NodeId) -> str:
        return ""

    def is_drained(self, node: NodeId | None) -> bool:
        return False

    def run(self, seconds: int) -> list[NodeId | None]:
        for _ in range(5 * seconds):
            self.now += SECOND // 5
            for node, message in self.controller.advance(self.now)[0]:
                if isinstance(message, Directory):
                    self.directories.append(message)
                elif isinstance(message, Unload):
                    self.loaded.discard(node)
                    self.started_at.pop(node, None)
                elif isinstance(message, Load) and self.faults.get(node) != "silent":
                    self._answer(node, message)
        return [assignment.holder for assignment in self.controller.assignments]

    def _answer(self, node: NodeId, load: Load) -> None:
        code = GPUS_TAKEN if self.faults.get(node) == GPUS_TAKEN else "bad-model"
        state = ReplicaState(7, 0, "failed", code=code, message=f"{node}: no")
        if node not in self.faults:
            state = ReplicaState(7, 0, "loading")
            if self.now >= self.started_at.setdefault(node, self.now) + self.start_s * SECOND:
                self.loaded.add(node)
                busy = min(1.0, self.load / len(self.controller.assignments))
                state = ReplicaState(7, 0, "ready", busy)
        self.controller.on_state(node, state, self.now)


class FailingServers(Hosts):
    """Nodes on which a server reports `state` for `life_s` seconds, and then fails."""

    def __init__(self, state: str, life_s: int) -> None:
        spec = ModelSpec(7, "m", "server", (), 0)
        server = ServerSpec(JobSpec("m", "command", (ShardSpec(),)))
        super().__init__(deployment=Deployment(spec, 0, server=server))
        self.state = state
        self.life_s = life_s
        self.starts: list[Instant] = []

    def pauses_s(self) -> list[int]:
        """Return the whole seconds between each failure and the next start."""
        return [(after - at) // SECOND - self.life_s for at, after in pairwise(self.starts)]

    def _answer(self, node: NodeId, load: Load) -> None:
        if load.server and node not in self.started_at:
            self.started_at[node] = self.now
            self.starts.append(self.now)
        if node not in self.started_at:
            state = ReplicaState(7, 0, "loading", code=NOT_LOADED)
        elif self.now < self.started_at[node] + self.life_s * SECOND:
            state = ReplicaState(7, 0, self.state)
        else:
            del self.started_at[node]
            code = "crashed" if self.state == "ready" else "bad-model"
            state = ReplicaState(7, 0, "failed", code=code, message="exit status 1")
        self.controller.on_state(node, state, self.now)


@pytest.mark.parametrize("state", ["loading", "ready"])
def test_a_server_that_keeps_failing_is_started_ever_later_and_the_status_says_why(
    state: str,
) -> None:
    hosts = FailingServers(state, 3)
    hosts.run(130)
    assert hosts.pauses_s() == [0, 2, 4, 8, 16, 30, 30]
    assert hosts.controller.diagnosis() == (
        "the server has failed 8 times in a row, so its next start is delayed by 30 s; "
        "exit status 1"
    )


def test_a_server_that_has_been_healthy_for_a_minute_is_replaced_at_once() -> None:
    hosts = FailingServers("ready", 3)
    hosts.run(14)
    hosts.life_s = 61
    hosts.run(130)
    assert hosts.pauses_s()[3:] == [0, 0]


def test_refusals_and_old_failures_do_not_delay_a_server() -> None:
    restarts = ServerRestarts(REAL_TIME)
    for code in ("crashed", GPUS_TAKEN, "draining", "gpu-shortage"):
        restarts.on_failure(code, 0, 0)
    assert restarts.allowed_at == 0
    restarts.on_failure("crashed", 0, QUIET_NS)
    assert restarts.allowed_at == QUIET_NS
    restarts.on_failure("folder-limit", 0, QUIET_NS)
    assert restarts.allowed_at == QUIET_NS + 2 * SECOND
    assert restarts.explain(GPUS_TAKEN, "no room") == "no room"


def test_a_node_whose_gpus_are_taken_is_left_out_of_the_handovers() -> None:
    hosts = Hosts()
    hosts.faults = dict.fromkeys((A, B, C), GPUS_TAKEN)
    hosts.run(20)
    del hosts.faults[B]
    assert hosts.run(10) == [B]
    hosts.faults = {A: GPUS_TAKEN, B: GPUS_TAKEN}  # B has served, so its failure is listed.
    assert hosts.run(10) == [C]
    listed = [(each.before, each.after, each.why) for each in hosts.controller.handovers]
    assert listed == [(None, B, "begun"), (B, C, "lost")]
    assert hosts.controller.handover_count == 1


def test_replicas_follow_load_up_to_their_limit_and_back() -> None:
    hosts = Hosts(replicas_max=3)
    counts = []
    for hosts.load in (0.6, 1.2, 9.0, 1.0, 0.1):
        counts.append(len(hosts.run(15)))
    assert counts == [1, 2, 3, 3, 1]
    assert hosts.loaded == {A}


def test_a_replica_that_starts_slowly_outlasts_the_pauses_of_a_load() -> None:
    hosts = Hosts(replicas_max=2)
    hosts.start_s = 30
    hosts.run(35)
    counts = []
    for hosts.load in (0.9, 0.0) * 4:
        counts.append(len(hosts.run(10)))
    assert counts == [2] * 8 and hosts.loaded == {A, B}
    assert hosts.run(90) == [A]


def test_the_next_version_loads_its_successor_in_the_time_that_a_start_has_taken() -> None:
    before = Hosts()
    before.start_s = 100
    before.run(105)
    hosts = Hosts()
    hosts.passes = {A: [(0, 250 * SECOND)], B: [(200 * SECOND, 900 * SECOND)]}
    hosts.controller.succeed(before.controller)
    hosts.run(5)
    hosts.start_s = 100
    assert hosts.run(245) == [B] and hosts.loaded == {A, B}


def test_a_node_that_fails_or_falls_silent_is_replaced() -> None:
    hosts = Hosts()
    hosts.faults[A] = "refuses"
    assert hosts.run(2) == [B] and hosts.controller.diagnosis() == ""
    hosts.faults[B] = "silent"
    assert hosts.run(MISSED_MAX + 2) == [C]
    assert [change.why for change in hosts.controller.handovers] == ["begun", "lost", "lost"]


def test_a_node_that_violates_a_constraint_loses_its_replica_even_if_it_is_the_last() -> None:
    hosts = Hosts()
    hosts.refusals = {A: "a"}
    assert hosts.run(2) == [B]
    hosts.refusals = {A: "a", B: "b", C: "c"}
    assert hosts.run(1) == [None] and not hosts.loaded
    assert hosts.controller.diagnosis() == "no node in reach meets its constraints (abc)"
    del hosts.refusals[C]
    assert hosts.run(1) == [C] and hosts.controller.diagnosis() == ""


def test_a_replica_leaves_an_unfit_node_only_for_one_that_works() -> None:
    hosts = Hosts()
    assert hosts.run(2) == [A]
    hosts.unfit = {A, B, C}
    assert hosts.run(2) == [A]
    hosts.unfit = {A, B}
    assert hosts.run(4) == [C] and hosts.loaded == {C}
    assert hosts.controller.handovers[-1].why == "left"
    hosts.faults[C] = "refuses"
    assert hosts.run(3) == [A] and hosts.controller.is_ready


def test_spread_replicas_share_a_group_only_while_no_other_is_available() -> None:
    hosts = Hosts(replicas_max=2)
    hosts.groups = {A: "one", B: "one", C: "two"}
    hosts.load = 9.0
    assert hosts.run(5) == [A, C]
    hosts.refusals = {C: "c"}
    assert hosts.run(5) == [A, B]
    hosts.refusals = {}
    assert set(hosts.run(5)) == hosts.loaded == {B, C}
    assert [change.why for change in hosts.controller.handovers][2:] == ["left", "left"]


def test_a_model_that_no_node_loads_says_why() -> None:
    hosts = Hosts()
    hosts.faults = dict.fromkeys((A, B, C), "refuses")
    hosts.run(3)
    assert not hosts.controller.is_ready and hosts.controller.diagnosis() == "c: no"


def test_the_node_that_failed_longest_ago_is_used_when_no_other_is_left() -> None:
    hosts = Hosts()
    hosts.faults[A] = "crashes once"
    assert hosts.run(3) == [B]
    hosts.faults = dict.fromkeys((B, C), "refuses")
    assert hosts.run(2) == [A] and hosts.controller.is_ready


def test_a_new_controller_keeps_the_replicas_where_they_are() -> None:
    before = Hosts()
    before.faults[A] = "refuses"
    assert before.run(3) == [B]
    after = Hosts()
    after.controller.inherit(before.controller.placement, 0)
    assert after.controller.is_ready
    assert after.run(3) == [B] and not after.controller.handovers


def test_everywhere_is_where_the_clients_are() -> None:
    hosts = Hosts()
    assert hosts.run(1) == [A]
    ((_, first),) = hosts.controller.on_locate(SHIP, Usage(), hosts.now)
    assert isinstance(first, Directory) and first.assignments[0].holder == A  # far, but ready
    assert hosts.run(5) == [C] and hosts.loaded == {C}
    assert all(directory.ready for directory in hosts.directories)
    assert hosts.directories[-1].assignments[0].holder == C
    assert hosts.run(10) == [A]  # The ship has stopped sending `Locate` requests.


def test_clients_beyond_the_limit_are_told_so() -> None:
    controller = Hosts().controller
    directories = [
        controller.on_locate(NodeId(str(n)), Usage(), 0)[0][1] for n in range(CLIENTS_MAX + 1)
    ]
    assert [each.message for each in directories if each.spec is None] == [
        "it has 1,024 clients already"
    ]


def test_the_handovers_of_two_versions_are_listed_in_the_order_of_their_times() -> None:
    former, later = Hosts().controller, Hosts().controller
    former.handovers += [Handover(1, "", 0, None, A, "begun"), Handover(3, "", 0, A, B, "left")]
    later.handovers += [Handover(2, "", 0, None, A, "begun")]
    later.succeed(former)
    assert [each.at for each in later.handovers] == [1, 2, 3]
