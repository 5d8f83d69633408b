"""Arguments and options that several `meshsim` commands share."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

import typer

from sim.experiment import DriverName

ScenarioArgument: TypeAlias = Annotated[
    str,
    typer.Argument(
        help="Scenario to run: a TOML or Python file, or a bundled scenario from `meshsim list`."
    ),
]
DriverOption: TypeAlias = Annotated[
    DriverName,
    typer.Option(
        help="How to run the nodes. heap: discrete-event simulation with modelled links; full: "
        "complete daemons in simulated time; real: daemons on loopback in real time."
    ),
]
AnyDriverOption: TypeAlias = Annotated[
    Literal["heap", "full", "real", "all"],
    typer.Option(
        help="How to run the nodes. heap: discrete-event simulation with modelled links; full: "
        "complete daemons in simulated time; real: daemons on loopback in real time; all: run all "
        "three and compare the results."
    ),
]
JsonOption: TypeAlias = Annotated[
    bool, typer.Option("--json", help="Print the result as JSON on stdout.")
]
