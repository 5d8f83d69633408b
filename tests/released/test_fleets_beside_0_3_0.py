"""Release 0.3.0 computes the same links and next hops, or says that its link policy differs."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.cli.conftest import meshd
from tests.patience import HUNG_S
from tests.released.mixed_mesh import ROOT, MixedMesh, released_tree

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


def test_both_releases_choose_the_same_links_and_next_hops() -> None:
    """Relays that decide alike cannot form a loop that one release alone would not form."""
    earlier = DECISIONS.replace("meshd.orbits.", "meshd.")
    theirs = _decisions(released_tree("0.3.0"), earlier, "ground_rate_bps=5e6")
    assert _decisions(ROOT, DECISIONS, "uplink_rate_bps=5e6", "downlink_rate_bps=5e6") == theirs


def test_a_policy_that_0_3_0_lacks_is_refused_there_and_reported_at_both_ends(
    tmp_path: Path,
) -> None:
    sky = ("--constellation", "D:900:60:6/2/1", "--stations", "London,Lima")
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        for rule in ("isl=none", "uplink_rate_bps=1e6", "terrestrial_rate_bps=1e9"):
            with pytest.raises(AssertionError, match=rule.partition("=")[0]):
                mesh.released("links", "London", *sky, "--link", rule)
        mesh.start("old", *sky, "--city", "London", released=True)
        fibre = ("--link", "terrestrial_rate_bps=1e9")
        mesh.start("new", *sky, "--city", "Lima", *fibre, released=False)
        run = meshd("connect", mesh.address("old"), home=tmp_path / "new")
        assert "differ in sky or link policy" in run.err
        assert mesh.logs().count("sky-mismatch") >= 2
