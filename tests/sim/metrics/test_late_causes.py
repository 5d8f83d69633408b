"""If one resource is starved at a time, its cause is named for nine misses in ten."""

import pytest

from meshd.scheduler.jobs.lateness import LateCause
from tests.sim.metrics.small_runs import run

pytestmark = pytest.mark.long

COMMON = 'duration = "150s"\nmode = "flows"\ninvariants = false\n'
PAIR = f'{COMMON}members = ["g", "s"]\nhardware = [{{ nodes = "g", slots = 0 }}]\n'
CABLE = f'{PAIR}cables = [{{ between = ["g", "s"] }}]\n'
RELAY = f"""{COMMON}members = ["g", "r", "s"]
hardware = [{{ nodes = ["g", "r"], slots = 0 }}]
contacts = [{{ between = ["g", "r"], rate_bps = 1e9 }}, {{ between = ["r", "s"], rate_bps = 2e6 }}]
"""
INPUTS = "input_bytes = 2_000_000"
RESULTS = "output_bytes = 2_000_000"
TWO_SLOTS = "node = { slots = 2 }\n"
ONE_GPU = "node.slots = 4\nnode.gpus = 1\n"
SICK_GPU = 'timeline = [{ do = "fail-gpu", nodes = "s" }]\n'
RESIDENT = 'timeline = [{ do = "start-resident", at = "2s", from = "g", on = "s", gpus = 1 }]\n'


def contact(keys: str) -> str:
    return f'{PAIR}contacts = [{{ between = ["g", "s"], {keys} }}]\n'


def craft(**changes: float) -> str:
    """Return the key for a spacecraft that has plenty of everything, but for `changes`."""
    ample = {"array_w": 2_000, "bus_w": 100, "work_w": 600, "battery_wh": 3_000, "radiator_m2": 5}
    keys = {**ample, "heat_capacity_j_k": 20_000, **changes}
    return f"node.craft = {{ {', '.join(f'{key} = {value}' for key, value in keys.items())} }}\n"


def sky(keys: str = "", satellites: str = "20/4/1") -> str:
    """Return the keys of a constellation with one station, which is in London."""
    return f"""{COMMON}constellation = "D:2000:50:{satellites}"
stations = ["London"]
node.roster = "all"
link.min_elevation_deg = 10
{keys}
"""


def jobs(every_s: float, run_s: float, keys: str = "", at: str = "g", deadline_s: int = 20) -> str:
    """Return jobs of one shard that arrive at random for about 90 seconds."""
    return f"""[[jobs]]
at = "10s"
from = "{at}"
to = "{at}"
shards = 1
guardians = 1
arrivals = "poisson"
rate_hz = {1 / every_s}
count = {round(90 / every_s)}
estimate_s = {run_s}
deadline_s = {deadline_s}
{keys}
"""


WEAK_FOR_GPUS = craft(array_w=200, battery_wh=5, gpu_w=560)
SMALL = {
    "no_contact, before a pass": contact('from = "140s"') + jobs(5, 1),
    "no_contact, after the last pass": contact('to = "15s"') + jobs(5, 1),
    "uplink": contact("rate_bps = 2e6, back_rate_bps = 1e9") + jobs(3, 1, INPUTS),
    "lasers, for inputs": RELAY + jobs(3, 1, INPUTS),
    "lasers, for results": RELAY + jobs(3, 1, RESULTS),
    "slots": CABLE + TWO_SLOTS + jobs(2, 10),
    "slots, with a near deadline": CABLE + TWO_SLOTS + jobs(3, 10, deadline_s=12),
    "slots, with large inputs": contact("rate_bps = 1e8") + jobs(2, 5, INPUTS),
    "slots, of the coordinator": f'{COMMON}members = ["g"]\n' + jobs(2, 5),
    "gpus": CABLE + ONE_GPU + jobs(2, 10, "gpus = 1"),
    "gpus, with a near deadline": CABLE + ONE_GPU + jobs(3, 10, "gpus = 1", deadline_s=12),
    "gpus, for parts": CABLE + ONE_GPU + jobs(2, 10, "gpu_memory_mb = 40_000"),
    "gpus, of which none works": CABLE + ONE_GPU + SICK_GPU + jobs(5, 1, "gpus = 1"),
    "gpus, which a program has": CABLE + ONE_GPU + RESIDENT + jobs(5, 1, "gpus = 1"),
    "power, for a GPU": CABLE + ONE_GPU + WEAK_FOR_GPUS + jobs(2, 2, "gpus = 1"),
    "power": CABLE + craft(array_w=200, battery_wh=5) + jobs(2, 2),
    "heat": CABLE + craft(radiator_m2=0.25, heat_capacity_j_k=200) + jobs(2, 2),
    "downlink": contact("rate_bps = 1e9, back_rate_bps = 2e6") + jobs(3, 1, RESULTS),
    "too_long": CABLE + jobs(4, 30),
    "other, since no node has two cores": CABLE + jobs(4, 1, "cores = 2"),
}
"""Scenarios that lack one resource, whose cause begins their name."""

FLAT = craft(array_w=130, battery_wh=300) + "node.start_charge = 0.7"
HOT = craft(radiator_m2=0.15) + "node.start_temperature_k = 352"
IN_ORBIT = {
    "no_contact, in orbit": sky(satellites="2/1/0") + jobs(4, 1, at="London"),
    "uplink, in orbit": sky("link.uplink_rate_bps = 2e6") + jobs(2, 1, INPUTS, "London"),
    "lasers, in orbit": sky("link.isl_rate_bps = 1e6") + jobs(1, 5, INPUTS, "London"),
    "slots, in orbit": sky() + jobs(0.7, 25, INPUTS, "London", deadline_s=40),
    "power, in orbit": sky(FLAT) + jobs(2, 5, at="London"),
    "heat, in orbit": sky(HOT) + jobs(2, 10, at="London"),
    "downlink, in orbit": sky("link.downlink_rate_bps = 2e6") + jobs(2, 1, RESULTS, "London"),
}
"""The same with a constellation, in which a job has a choice of nodes."""


def test_every_cause_has_a_scenario() -> None:
    assert {name.partition(",")[0] for name in SMALL} == set(LateCause)


@pytest.mark.parametrize(
    "name", [*SMALL, *(pytest.param(name, marks=pytest.mark.extended) for name in IN_ORBIT)]
)
def test_the_starved_resource_is_named_for_nine_misses_in_ten(name: str) -> None:
    result, _ = run((SMALL | IN_ORBIT)[name])
    late = {cause.value: result.metrics[f"late.{cause}"] for cause in LateCause}
    misses = sum(late.values())
    assert misses == result.metrics["jobs_failed"] >= 8
    assert late[name.partition(",")[0]] >= 0.9 * misses, late
