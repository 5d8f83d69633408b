"""An earlier release computes the same links and next hops."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.patience import HUNG_S
from tests.released.mixed_mesh import ROOT, released_tree, since

pytestmark = pytest.mark.long

DECISIONS = """
import json, random, sys
from meshd.orbits.contacts import build_plan, plan_from_contacts, policy_with, rules_of
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.routing.earliest_arrival import earliest_arrival_at
from meshd.routing.overlay import EMPTY

SECOND = 10**9
sky = sky_from_preset("D:900:60:24/4/1", [find_city("London"), find_city("Lima")])
policy = policy_with(sky, rules_of(sys.argv[1:]))
plans = [build_plan(sky, policy, WALKER_EPOCH, WALKER_EPOCH + 3_600 * SECOND)]
for seed in range(10):
    rng = random.Random(seed)
    starts = [rng.randrange(0, 200, 20) * SECOND for _ in range(20)]
    contacts = [(*rng.sample(range(8), 2), at, at + 60 * SECOND) for at in starts]
    plans.append(plan_from_contacts(["satellite"] * 8, contacts, SECOND))
hops = [
    earliest_arrival_at(plan, a, plan.start, EMPTY, b, 1_000).first_hop(b)
    for plan in plans
    for a in range(plan.n_sites)
    for b in range(plan.n_sites)
]
print(json.dumps([policy.code, list(plans[0].all_contacts()), hops]))
"""
"""A program that prints a policy's code, its contacts, and next hops in plans with many ties."""


def _decisions(tree: Path, program: str, *rules: str) -> object:
    command = [sys.executable, "-c", program, *rules]
    run = subprocess.run(command, cwd=tree, capture_output=True, timeout=HUNG_S, check=False)
    assert run.returncode == 0, run.stderr
    return json.loads(run.stdout)


@pytest.mark.extended
@pytest.mark.parametrize("version", since("0.3.0"))
def test_both_releases_choose_the_same_links_and_next_hops(version: str) -> None:
    """Relays that decide alike cannot form a loop that one release alone would not form."""
    ours = theirs = (DECISIONS, "uplink_rate_bps=5e6", "downlink_rate_bps=5e6")
    if version == "0.3.0":
        theirs = (DECISIONS.replace("meshd.orbits.", "meshd."), "ground_rate_bps=5e6")
    assert _decisions(ROOT, *ours) == _decisions(released_tree(version), *theirs)
