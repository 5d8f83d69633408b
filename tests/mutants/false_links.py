"""Planted bugs in the links that routes use."""

from meshd.routing.link_states import LinkStates
from tests.mutants.registry import mutant


@mutant("a standing link counts although one of its ends denies it", LinkStates, "undenied")
def false_link(original):
    return lambda self: {
        node: state.standing for node, state in self.by_node().items() if state.standing
    }
