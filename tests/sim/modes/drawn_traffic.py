"""Generates random packet-only scenarios, and compares their results between simulation modes.

`python -m tests.sim.modes.drawn_traffic 0 200` compares the modes for the seeds 0 to 199.
"""

import sys
from pathlib import Path
from random import Random
from typing import Any

from sim.experiment import run_experiment
from sim.outcomes.outcome import Outcome
from sim.scenario.files import ScenarioFile, scenario_from_mapping
from sim.scenario.schema import Scenario

CITIES = ["London", "Sydney", "Tokyo", "Lima"]
"""The ground stations of the generated constellation scenarios."""

SATELLITES = [f"s-{plane}-{slot}" for plane in range(1, 5) for slot in range(1, 7)]
"""The names of the satellites in the generated constellation: four planes of six."""

FAULTS: tuple[dict[str, Any], ...] = (
    {"do": "kill"},
    {"do": "outage"},
    {"do": "partition"},
    {"do": "pause"},
    {"do": "slow", "lag": "30ms"},
    {"do": "skew", "by": "300ms"},
    {"do": "swallow"},
    {"do": "disturb", "loss": 0.1, "duplicate": 0.1, "reorder": 0.1},
)
"""Templates of the timeline actions from which random faults are chosen."""


def scenario_with(keys: dict[str, Any]) -> Scenario:
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "-")
    return scenario_from_mapping({**texts, **keys})


def run_in(mode: str, keys: dict[str, Any], seed: int = 1) -> Outcome:
    """Run the scenario with these keys under the `heap` driver in `mode`; return its outcome."""
    scenario = scenario_with({**keys, "mode": mode})
    return run_experiment(ScenarioFile(Path("drawn.toml"), "-", scenario), "heap", seed)


def drawn_traffic(seed: int) -> dict[str, Any]:
    """Return the keys of a random small scenario, with traffic from a trickle to an overload.

    Two in three seeds also get faults.
    """
    rng = Random(seed)
    keys, ends, relays = _sky(rng) if seed % 2 else _members(rng)
    keys |= {"duration": "25s", "packets": [_flow(rng, ends) for _ in range(rng.randint(1, 3))]}
    keys["node"] = {"roster": "all" if seed % 3 == 0 else rng.choice(["all", "neighbours"])}
    if seed % 3:
        keys["timeline"] = [_fault(rng, ends + relays) for _ in range(rng.randint(1, 3))]
        lost_frames = rng.choice(["resent", "resent", "dropped"])
        keys["link"] |= {"loss": rng.choice([0.0, 0.0, 0.03]), "lost_frames": lost_frames}
    return keys


def _sky(rng: Random) -> tuple[dict[str, Any], list[str], list[str]]:
    link = {"min_elevation_deg": 5.0, "ground_rate_bps": rng.choice([1e10, 1e10, 2e8, 5e6])}
    epoch = f"2026-01-01T{rng.randrange(24):02}:{rng.randrange(60):02}:00Z"
    keys = {"constellation": "D:4000:60:24/4/1", "stations": CITIES, "link": link, "epoch": epoch}
    return keys, CITIES, SATELLITES


def _members(rng: Random) -> tuple[dict[str, Any], list[str], list[str]]:
    names = [f"n{number}" for number in range(7)]
    contacts = []
    for number, name in enumerate(names):
        for step in (1, 3):
            at = rng.choice([0, rng.randrange(9_000)])
            other = names[(number + step) % len(names)]
            while at < 40_000:
                until = at + rng.randrange(1_000, 20_000)
                contacts.append({"between": [name, other], "from": f"{at}ms", "to": f"{until}ms"})
                at = until + rng.randrange(100, 8_000)
    return {"members": names, "contacts": contacts, "link": {}}, names, []


def _flow(rng: Random, ends: list[str]) -> dict[str, Any]:
    rate_hz, size_bytes = rng.choice([(3.1, 64), (7.0, 256), (23.0, 1_500), (900.0, 100_000)])
    return {
        "count": 40 if rate_hz > 100 else 120,
        "rate_hz": rate_hz,
        "size_bytes": size_bytes,
        "at": f"{rng.randrange(9_000)}ms",
        "lifetime": rng.choice(["60s", "60s", "3s"]),
        "ping": rng.random() < 0.5,
        "durable": rng.random() < 0.1,
        "pairs": [rng.sample(ends, 2) for _ in range(rng.randint(1, 3))],
    }


def _fault(rng: Random, nodes: list[str]) -> dict[str, Any]:
    times = {"at": f"{rng.randrange(1_000, 15_000)}ms", "for": f"{rng.randrange(100, 9_000)}ms"}
    return {**rng.choice(FAULTS), **times, "nodes": rng.sample(nodes, rng.randint(1, 3))}


def differences(full: Outcome, quick: Outcome, tolerance_ns: int) -> list[str]:
    """Describe each packet whose outcome differs, or whose arrival is off by over
    `tolerance_ns`.
    """
    found = []
    for ours, theirs in zip(full.packets, quick.packets, strict=True):
        results = [(each.packet, each.arrived_at is None, each.lost) for each in (ours, theirs)]
        apart_ns = abs((ours.arrived_at or 0) - (theirs.arrived_at or 0))
        if results[0] != results[1] or apart_ns > tolerance_ns:
            found.append(f"{ours} in full, {theirs} in {quick.mode}")
    return found


def main(first: int, end: int) -> int:
    different = 0
    for seed in range(first, end):
        keys = drawn_traffic(seed)
        full = run_in("full", {**keys, "invariants": False}, seed)
        for mode in ("packets", "paths"):
            found = differences(full, run_in(mode, keys, seed), 1_000)
            different += bool(found)
            summary = f"{len(found)} differ, as {found[0]}" if found else "the same"
            sys.stdout.write(f"seed {seed}, {mode}: {len(full.packets)} packets, {summary}\n")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))
