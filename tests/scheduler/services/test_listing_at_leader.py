"""A leader whose group sleeps lists its state as current only after a quorum has confirmed it."""

import math

import pytest

from meshd.client import Job, Placement
from sim import Simulation

ADD = ["sh", "-c", "read sum; for each; do sum=$((sum + each)); done; echo $((sum))", "ledger"]
CABLES = [{"between": list(pair)} for pair in ("ar", "rb", "rc", "bc")]


@pytest.mark.long
def test_only_a_leader_that_has_not_been_replaced_lists_its_state_as_current() -> None:
    scenario = {"members": list("abcr"), "cables": CABLES, "duration": "2h"}
    with Simulation(scenario, allow_commands=True) as mesh:
        mesh.run_for(5)
        a, b = mesh.client("a"), mesh.client("b")
        job = Job(command=ADD, placement=Placement(nodes=list("abc")))
        a.start_service("ledger", job, every_s=math.inf, guardians=3)
        a.ask_service("ledger", "100", id="first")
        mesh.run_for(100)
        (row,) = a.services()
        assert (row["is_current"], row["leader_name"]) == (True, "a")
        mesh.run_for(560)
        mesh.do("swallow", nodes="r")
        b.ask_service("ledger", "20", id="second", wait_s=60)
        mesh.run_for(30)
        (row,) = a.services()
        assert (row["is_current"], row["leader_name"], int(row["text"])) == (False, None, 100)
