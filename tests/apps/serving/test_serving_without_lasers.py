"""Models follow a station whose satellites cannot reach each other, on whole simulated nodes.

One satellite of the ring sets after 100 s. The next rises after 60 s, unless there is a gap.
"""

import pytest

from protocols.types import SECOND
from sim.drivers.heap.discrete_event import NodeMesh
from sim.outcomes.outcome import Outcome
from sim.scenario.actions import Infer, ServeModel
from sim.scenario.schema import LinkRules
from tests.apps.serving.simulated_models import hosts_of, simulate

pytestmark = pytest.mark.long


def look(mesh: NodeMesh) -> tuple[int, list[str]]:
    """Return the number of nodes with a replica, and the reason of each handover so far."""
    running = mesh.users and mesh.users.applications.running.get("Place")
    controller = running and running.is_serving and running.serving.controllers.kept.get("model")
    return len(hosts_of(mesh)), [each.why for each in controller.handovers] if controller else []


def follow(
    serve: dict, infer: dict, elevation_deg: float = 39.5, seconds: int = 110
) -> tuple[Outcome, list[int], list[str]]:
    outcome, seen = simulate(
        (ServeModel(source="Place", at="40s", **serve), Infer(source="Place", **infer)),
        seconds,
        look,
        constellation="D:1200:0:20/1/0",
        stations=("Place=0,2",),
        link=LinkRules(isl="none", min_elevation_deg=elevation_deg),
    )
    assert not any(each.code for each in outcome.requests)
    return outcome, [count for count, _ in seen], [why for why in seen[-1][1] if why != "begun"]


@pytest.mark.parametrize(
    ("serve", "infer"),
    [
        pytest.param({"over": ("Place",)}, {}, marks=pytest.mark.extended),
        pytest.param({}, {}, marks=pytest.mark.extended),
        ({"over": ("Place",), "stages": 2}, {"tokens": 8, "size_bytes": 8}),
    ],
    ids=["frames", "near-clients", "stages"],
)
def test_a_handover_is_make_before_break(serve: dict, infer: dict) -> None:
    outcome, hosts, reasons = follow(serve, {"at": "55s", "count": 25, "rate_hz": 0.5, **infer})
    assert set(reasons) == {"left"} and len({each.node for each in outcome.requests}) == 2
    assert max(each.ended_at - each.sent_at for each in outcome.requests) < SECOND
    assert (hosts[45], hosts[80], hosts[-1]) == (1, 2, 1)


@pytest.mark.extended
def test_a_slow_server_finishes_its_long_answers_before_its_satellite_sets() -> None:
    serve = {"over": ("Place",), "server": True, "start": "8s", "compute": "1s", "concurrency": 32}
    infer = {"at": "50s", "count": 25, "rate_hz": 0.5, "tokens": 12}
    outcome, hosts, reasons = follow(serve, infer, seconds=115)
    assert all(each.ended_at for each in outcome.requests)
    assert (hosts[80], hosts[-1], reasons) == (2, 1, ["left"])


@pytest.mark.extended
def test_a_second_replica_serves_for_as_long_as_it_is_in_sight() -> None:
    infer = {"at": "75s", "count": 60, "rate_hz": 2}
    outcome, hosts, reasons = follow({"over": ("Place",), "replicas": 2}, infer)
    assert max(each.ended_at - each.sent_at for each in outcome.requests) < SECOND
    assert (hosts[45], hosts[80], hosts[-1], reasons) == (1, 2, 1, [])


@pytest.mark.extended
@pytest.mark.parametrize(
    ("serve", "infer"),
    [({}, {}), ({"server": True, "repeat": False}, {"tokens": 4})],
    ids=["frames", "server"],
)
def test_requests_wait_through_a_gap_for_one_handover(serve: dict, infer: dict) -> None:
    infer = {"at": "50s", "count": 8, "rate_hz": 0.1, "wait": "2m", **infer}
    outcome, _, reasons = follow({"over": ("Place",), **serve}, infer, 45, seconds=130)
    assert reasons == ["left"] and len({each.node for each in outcome.requests}) == 2
    assert max(each.ended_at - each.sent_at for each in outcome.requests) > 10 * SECOND
