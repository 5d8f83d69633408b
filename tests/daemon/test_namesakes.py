"""Tests that a name means the living node when a node of the same name is gone."""

import pytest

from meshd.cluster.cluster import Cluster
from meshd.core import StatementAccepted, VerdictChanged
from meshd.daemon.api.schema import BootstrapRequest, SendLetterRequest
from meshd.daemon.node_names import NodeNames
from meshd.host.config import Config
from meshd.routing.plan_router import PlanRouter
from protocols.errors import InputError
from protocols.record import Presence
from protocols.types import NodeId
from tests.daemon.conftest import DaemonGroup, until

ME = NodeId("me")
OLD = NodeId("old-node")
NEW = NodeId("new-node")


def names_with(old: str, new: str = "alive") -> NodeNames:
    """Return a resolver that knows two nodes called b at the site Oslo, with these verdicts."""
    router = PlanRouter(Cluster(ME))
    for node, verdict in ((OLD, old), (NEW, new)):
        router.handle(StatementAccepted(node, Presence("b", "Oslo", ()), 0), 0)
        router.handle(VerdictChanged(node, verdict), 0)
    return NodeNames(ME, router, router.cluster)


@pytest.mark.parametrize("text", ["b", "B", "oslo"])
def test_a_name_or_site_means_the_living_node(text: str) -> None:
    assert names_with("gone").find(text) == NEW
    assert names_with("gone", "suspect").find(text) == NEW
    assert names_with("alive", "gone").find(text) == OLD


@pytest.mark.parametrize("verdicts", [("alive", "alive"), ("suspect", "alive"), ("gone", "gone")])
def test_a_name_stays_ambiguous_unless_exactly_one_bearer_may_be_alive(verdicts) -> None:
    with pytest.raises(InputError, match="matches 2 nodes"):
        names_with(*verdicts).find("b")


def test_a_node_that_is_gone_is_found_by_its_id_and_in_a_list() -> None:
    names = names_with("gone")
    assert names.find(OLD) == names.find_listed("b", [OLD]) == OLD
    assert names.find_listed("b", [OLD, NEW]) == names.find_listed("b", []) == NEW


@pytest.mark.long
async def test_a_machine_that_was_set_up_again_inherits_its_name(group: DaemonGroup) -> None:
    a = await group.up("a")
    old = await group.up("old", Config(name="b"))
    group.join(a, old)
    await a.api.records.set_bootstrap(BootstrapRequest(old.addresses[0]))
    await until(lambda: len(a.node.cluster.directory.members) == 2)
    await group.kill("old")
    new = await group.up("new", Config(name="b"))
    group.join(a, new)
    await until(lambda: len(a.node.cluster.directory.members) == 3 and bool(a.node.membership.gone))
    sent = await a.api.letters.send(SendLetterRequest("b", wait_s=20.0), b"hello")
    assert sent.state == "delivered"
    keys = a.api.scene._keys()
    assert keys[new.identity.node_id] == "b" != keys[old.identity.node_id]
    await a.api.records.set_bootstrap(BootstrapRequest("b", wanted=False))
    assert a.api.records.bootstrap() == []
