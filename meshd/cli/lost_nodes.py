"""Names the nodes that a home would lose by changing its operator."""

from collections.abc import Container
from contextlib import suppress
from pathlib import Path

from meshd.base.names import some_names
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.host.adapters.identity import load
from meshd.host.adapters.personal_operator import own_certificate
from meshd.host.adapters.terminal import print_warning
from meshd.host.adapters.trust_files import OWN_OPERATOR, read_trust, with_home_keys
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.types import NodeId


def lost_nodes(home: Path, policy: TrustPolicy, kept: Container[NodeId] = ()) -> str:
    """Name the remembered nodes that no operator of a policy has certified, or return "".

    Args:
        kept: Further nodes to omit.

    Raises:
        MeshError: "store-failed" if the store cannot be read.
    """
    from meshd.host.remembered_nodes import remembered_nodes  # imports much of the node

    nodes = remembered_nodes(home)
    if (key := home / "identity.key").exists():
        nodes.pop(load(key).node_id, None)
    lost = (node for node, each in nodes.items() if not policy.trusts(NodeId(each.operator)))
    return some_names(sorted(nodes[node].name or node for node in lost if node not in kept))


def warn_of_lost_nodes(home: Path, config: Config) -> None:
    """Warn if a start's settings no longer trust the operator that the home has had."""
    with suppress(MeshError):  # The start itself reports an unusable file.
        former = read_trust((str(home / OWN_OPERATOR),), None)
        policy = read_trust(config.trust, None)
        if not config.trust and (own := own_certificate(home, config.certificate)):
            policy = TrustPolicy((Operator(own.operator),))
        policy = with_home_keys(policy, home)
        if policy.open or any(policy.trusts(each.id) for each in former.operators):
            return
        if names := lost_nodes(home, policy):
            print_warning(
                f"these settings drop the node's former operator, so it refuses {names} unless "
                "they have a new certificate; to keep them, go back to that operator"
            )
