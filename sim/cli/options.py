"""Arguments and options that several `meshsim` commands share."""

from typing import Annotated, Literal, TypeAlias

from meshd.base.options import Argument, Option
from sim.experiment import DriverName

ScenarioArgument: TypeAlias = Annotated[
    str,
    Argument(
        help="Scenario to run: a TOML or Python file, or a bundled scenario from `meshsim ls`."
    ),
]
DriverOption: TypeAlias = Annotated[
    DriverName | None,
    Option(
        help="How to run the nodes. heap: discrete-event simulation with modelled links; full: "
        "complete daemons in simulated time; real: daemons on loopback in real time; emulator: "
        "the scenario's programs over real IP. Default: emulator if there are programs, else heap."
    ),
]
AnyDriverOption: TypeAlias = Annotated[
    Literal["heap", "full", "real", "emulator", "all"] | None,
    Option(
        help="How to run the nodes. heap: discrete-event simulation with modelled links; full: "
        "complete daemons in simulated time; real: daemons on loopback in real time; all: run all "
        "three and compare the results; emulator: the scenario's programs over real IP. Default: "
        "emulator if there are programs, else heap."
    ),
]
NoOut: TypeAlias = Annotated[
    bool, Option("--no-out", help="Print the results without writing files.")
]
RunCode: TypeAlias = Annotated[
    bool,
    Option(
        "--run-code",
        help="Allow the Python code saved with the run (script, link policy, routing rule) to "
        "execute if the run must be repeated.",
    ),
]
FirstSeed: TypeAlias = Annotated[
    int, Option("--first-seed", min=0, help="First seed; the others follow consecutively.")
]
Processes: TypeAlias = Annotated[
    int, Option("--processes", min=1, max=64, help="Number of worker processes.")
]
