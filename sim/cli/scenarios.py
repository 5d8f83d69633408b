"""`meshsim ls` lists the bundled scenarios; `meshsim metrics` lists the metrics of a run."""

from meshd.cli.output import print_definitions
from sim.experiment import open_scenario
from sim.outcomes.flows import FLOW_METRICS, TOTAL_METRICS
from sim.outcomes.metrics import METRICS
from sim.scenario.files import bundled_scenarios


def ls() -> None:
    """List the bundled scenarios and the question each one answers."""
    rows = [
        (name, " ".join(open_scenario(str(path)).scenario.question.split()))
        for name, path in bundled_scenarios().items()
    ]
    print_definitions(rows)


def metrics() -> None:
    """List the metrics that a scenario can set expectations on.

    Use these names in a scenario's `expect` table. A plain name expects an exact value; append
    `_min` or `_max` for a lower or upper bound.
    """
    rows = [(name, meaning) for name, (meaning, _) in METRICS.items()]
    emulated = {
        **TOTAL_METRICS,
        **{f"A>B.{name}": meaning for name, meaning in FLOW_METRICS.items()},
        "PROGRAM.exit_code": "exit code of the program with this name",
    }
    print_definitions([*rows, *((name, f"emulator: {text}") for name, text in emulated.items())])
