"""Three simulated nodes with an output that has two copies."""

from protocols.types import MINUTE, SECOND
from sim.scenario.actions import Submit
from sim.world import submit_job
from tests.network.files.file_worlds import own
from tests.sim.sample_worlds import cabled


def publishing(shards=1, **options):
    """Return three nodes at the instant when c has stored a copy, but b has not heard of that."""
    world = cabled("ab", "ac", "bc", **options)
    world.run_for(5 * SECOND)
    keys = {"on": ("b",), "estimate_s": 1.0, "publish": "p", "publish_copies": 2}
    submit_job(world, Submit(source="a", sink="a", shards=shards, **keys))
    world.run_while(lambda: not own(world, "c"), world.now + MINUTE)
    return world


def replaced(shards=1):
    """Return the nodes when c is about to return, after a has taken over its copies."""
    world = publishing(shards)
    world.run_for(20 * SECOND)
    world.kill("c")
    world.run_for(6 * MINUTE)
    assert len(own(world, "a")) == shards
    return world


def counts(world):
    return [len(own(world, name)) for name in "abc"]
