"""Outside `meshd/routing`, code asks the router for routes, and `Cluster` for everything else."""

import re

import pytest
from source_files import SOURCES, name_of, text_of

from meshd.cluster.cluster import Cluster
from meshd.network.context import NodeContext
from meshd.routing.plan_router import PlanRouter
from protocols.types import NodeId

CLUSTER = Cluster(NodeId("a"))
FACTS = {name for name in dir(CLUSTER) if not name.startswith("_")}
"""The names of all that a cluster offers."""

EXEMPT = ("meshd/routing/", "sim/experiments/")
"""The router's own package, and the scripts that use only the names offered to users."""

DETOUR = re.compile(rf"router(?:s\[[^]]*\])?\.(?:cluster|{'|'.join(sorted(FACTS))})\b")
"""Matches code that reaches the cluster, or a part of it, through a router."""


def test_no_source_reaches_the_cluster_through_a_router() -> None:
    outside = (path for path in SOURCES if not name_of(path).startswith(EXEMPT))
    assert not [(name_of(path), use) for path in outside for use in DETOUR.findall(text_of(path))]


def test_the_router_and_the_context_keep_no_copies() -> None:
    """The manual offers `router.directory` to users' scripts."""
    assert FACTS & set(dir(PlanRouter(CLUSTER))) == {"directory"}
    assert FACTS & set(dir(NodeContext)) == {"me"}


@pytest.mark.parametrize(
    ("source", "is_detour"),
    [
        ("self._router.cluster.pace", True),
        ("node.router.directory.members", True),
        ("routers[home].cluster", True),
        ("router.predict(me, node, now)", False),
    ],
)
def test_a_detour_is_recognised(source: str, is_detour: bool) -> None:
    assert bool(DETOUR.search(source)) == is_detour
