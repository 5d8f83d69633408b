"""A day of jobs on real satellites, planned from elements that are days older than the truth."""

from pathlib import Path

import pytest

from meshd.core import Effect, Note
from protocols.types import MINUTE, SECOND, NodeId
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.experiment import run_experiment
from sim.outcomes.outcome import Outcome
from sim.scenario.files import ScenarioFile, scenario_from_mapping
from sim.world import World
from tests import outside_data
from tests.sim.daily_catalogs import SATELLITES, element_sets

pytestmark = pytest.mark.long

JOB_HOURS = range(0, 24, 3)

FLEETS = {
    "planet": ("planet-2026-07-21", "planet-2026-07-24", "2026-07-24T04:00:00Z"),
    "starlink": ("starlink-2026-05-26", "starlink-2026-05-28", "2026-05-28T22:30:00Z"),
}
"""The nodes' catalogue, the true one, and the time of its download, at which the run starts.

The files of Starlink span only two days, but its passes move much more than those of Planet.
"""


def day_of_jobs(fleet: str, folder: Path) -> ScenarioFile:
    """Return the scenario, whose satellites lie at equal steps through the fleet's sorted names."""
    older, later, epoch = FLEETS[fleet]
    catalogues = {"older.tle": element_sets(older), "later.tle": element_sets(later)}
    names = sorted(catalogues["older.tle"].keys() & catalogues["later.tle"].keys())
    chosen = [names[len(names) * n // SATELLITES] for n in range(SATELLITES)]
    for file, sets in catalogues.items():
        (folder / file).write_text("".join(f"{sets[name]}\n" for name in chosen))
    job = {"from": "London", "to": "London", "shards": 12, "estimate_s": 600, "deadline_s": 43_200}
    keys = {
        "catalog": "older.tle",
        "truth": {"catalog": "later.tle"},
        "stations": ["London", "Sydney"],
        "epoch": epoch,
        "duration": "34h",
        "sample_every": "1h",
        "link": {
            "isl": "none",
            "age_margin": False,
            "min_elevation_deg": 10.0,
            "terrestrial_rate_bps": 1e9,
        },
        "node": {"roster": "all", "ground_slots": 0},
        "jobs": [job | {"at": f"{hour}h1m"} for hour in JOB_HOURS],
    }
    texts = dict.fromkeys(("name", "question", "method", "expectation"), fleet)
    return ScenarioFile(folder / "day.toml", "", scenario_from_mapping(texts | keys))


def moves_ns(outcome: Outcome) -> list[tuple[str, int]]:
    """Return each predicted pass's satellite, and its distance from the nearest true start."""
    return [
        (pair.a, min((abs(begin - true) for true, _ in pair.actual), default=outcome.finish))
        for pair in outcome.contacts
        for begin, _ in pair.predicted
        if begin > outcome.start
    ]


@pytest.mark.extended
@outside_data.needs(*(f"data/week/{name}.tle.gz" for each in FLEETS.values() for name in each[:2]))
@pytest.mark.parametrize(("fleet", "strays"), [("planet", set()), ("starlink", {"STARLINK-37507"})])
def test_old_elements_cost_no_job_and_no_node_within_the_tolerance(
    fleet: str, strays: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The passes of the one stray come 8 to 19 minutes early, when no station dials it.

    The mesh therefore declares it dead, and it declares the stations dead.
    """
    verdicts: list[tuple[str, str]] = []
    """Each declaration of death, as the node that made it and the node that it concerns."""
    record = Simulator._record

    def record_verdicts(world: World, host: Host, effect: Effect) -> None:
        if isinstance(effect, Note) and effect.code == "node-gone":
            verdicts.append((host.name, world.name_of(NodeId(str(effect.fields["node"])))))
        record(world, host, effect)

    monkeypatch.setattr(Simulator, "_record", record_verdicts)
    outcome = run_experiment(day_of_jobs(fleet, tmp_path), "heap", seed=1)
    moves = moves_ns(outcome)
    assert max(move for name, move in moves if name not in strays) > 5 * SECOND
    assert all(move > 5 * MINUTE for name, move in moves if name in strays)
    assert [job.status for job in outcome.jobs] == ["completed"] * len(JOB_HOURS)
    assert len(verdicts) == outcome.counters.get("note.node-gone", 0)
    assert [verdict for verdict in verdicts if strays.isdisjoint(verdict)] == []
    assert outcome.counters["shards_rerun"] == 0
    assert outcome.broken == ()
