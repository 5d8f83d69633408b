"""Members of a model's group agree on its versions, whichever of their terms wins."""

from itertools import permutations

import msgspec
from msgspec.structs import replace

from meshd.apps.serving.logic.deployment import Deployment
from meshd.apps.serving.logic.failover import ControllerGroup, SavedGroup
from meshd.apps.serving.logic.versions import with_update
from protocols.cid import cid_of
from protocols.serve import ControlState, ControlTerm, ModelPart, ModelSpec
from protocols.types import NodeId

ORIGIN, STANDBY = map(NodeId, ("origin", "standby"))


def version(number: int) -> Deployment:
    return Deployment(
        ModelSpec(number, "m", "onnx", (ModelPart(cid_of(bytes(number))),), 0), number
    )


def test_a_model_that_was_never_updated_is_stored_as_in_the_last_release() -> None:
    assert not {"version", "update", "failure"} & msgspec.to_builtins(version(1)).keys()


def test_an_order_from_a_gap_builds_on_the_version_that_took_over_meanwhile() -> None:
    ordered = with_update(version(1), version(2))
    for one, other in permutations([ordered.ordered, with_update(ordered, version(3))]):
        merged = one.merged(other)
        assert (merged.version_id, merged.wanted.version_id, merged.wanted.spec.id) == (2, 3, 1)


def test_a_version_that_one_side_has_loaded_is_not_rolled_back() -> None:
    ordered = with_update(version(1), version(2))
    failed = replace(ordered, failure=("crashed", ""))
    assert failed.merged(ordered) == ordered.merged(failed) == failed
    assert failed.merged(ordered.ordered) == ordered.ordered.merged(failed) == ordered.ordered


def test_a_dismissed_standby_that_knows_the_term_starts_no_further_one() -> None:
    term = ControlTerm(1, 5, ORIGIN, ORIGIN)
    origin = ControllerGroup(ORIGIN, SavedGroup(with_update(version(1), version(2)), term))
    dismissed = ControllerGroup(STANDBY, SavedGroup(version(1), term))
    ((_, reply),) = dismissed.on_state(ORIGIN, ControlState(term, is_reply=False))
    if reply.deployment:
        origin.on_deployment(reply.term, msgspec.msgpack.decode(reply.deployment, type=Deployment))
    assert origin.term == term


def test_an_update_spreads_although_a_later_term_lacks_it() -> None:
    ordered = with_update(version(1), version(2))
    origin = ControllerGroup(ORIGIN, SavedGroup(ordered, ControlTerm(1, 2, ORIGIN, ORIGIN)))
    takeover = ControlTerm(1, 9, ORIGIN, STANDBY)
    origin.on_deployment(takeover, version(1))
    ((_, reply),) = origin.on_state(STANDBY, ControlState(takeover, is_reply=False))
    assert reply.term == replace(takeover, number=10)
    assert msgspec.msgpack.decode(reply.deployment, type=Deployment) == ordered
