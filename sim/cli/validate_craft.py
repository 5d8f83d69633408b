"""`meshsim validate --craft`: compares a computer's measured temperatures with a spacecraft's."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from meshd.cli.output import print_fields, print_table
from meshd.host.adapters.craft_files import format_craft, read_craft
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.terminal import print_line, print_status, print_warning, working
from meshd.scheduler.power.spacecraft import Spacecraft, is_craft_file
from meshd.scheduler.power.spacecraft_table import SpacecraftTable
from protocols.errors import InputError
from sim.report.study_folder import Findings

if TYPE_CHECKING:
    from sim.research.telemetry_tables import TelemetryRun

CRAFT_OPTIONS = ("file", "craft", "volts", "columns", "fit", "out", "no_out", "json")
"""The parameters of `meshsim validate` that have an effect together with `--craft`."""

FITTED_KEYS = ("radiator_m2", "heat_capacity_j_k", "other_heat_w", "computer_k_w", "computer_lag_s")
"""The keys of a spacecraft file that `--fit` estimates from the temperatures."""

LEVEL_KEYS = ("idle_w", "work_w", "bus_w")
"""The keys that `--fit` takes from the loads if it starts from a built-in spacecraft."""

GOOD_RMS_K = 3.0
"""RMS error, in kelvins, beyond which a spacecraft is reported not to predict a run."""


def craft_findings(options: dict[str, Any]) -> Findings:
    """Check a spacecraft against tables of telemetry or, with `--fit`, fit one and write its file.

    Raises:
        InputError: If the options, the spacecraft or a table are invalid.
    """
    from sim.research import thermal_fit

    craft = read_craft(options["craft"])
    if craft is None:
        raise InputError("bad-options", "--craft none has no temperature: name a spacecraft")
    runs = _read_runs(options)
    if not options["fit"]:
        predicted = [thermal_fit.predict_k(craft, run) for run in runs]
        return Findings({"craft": craft.name}) | thermal_fit.compare(runs, {"craft": predicted})
    if not all(run.load_w[:-1].any() for run in runs):
        raise InputError("bad-telemetry", "a fit needs a load above zero in every table")
    keys: tuple[str, ...] = FITTED_KEYS
    if not is_craft_file(options["craft"]):
        craft = thermal_fit.with_load_levels(craft, runs)
        keys += LEVEL_KEYS
    path = Path(options["fit"]).expanduser()
    predictions = {}
    with working("fitting a spacecraft"):
        table = _rounded(thermal_fit.fit_thermal(craft, runs, 2), keys, path.stem[:64])
        if len(runs) > 1:
            predictions["two_bodies"] = thermal_fit.held_out(craft, runs, 2)
            predictions["one_body"] = thermal_fit.held_out(craft, runs, 1)
        predictions["fitted"] = [thermal_fit.predict_k(table.spacecraft(), run) for run in runs]
    origin = (
        f"Fitted to {', '.join(Path(run.name).name for run in runs)}:",
        f"{', '.join(keys)}.",
        f"The other values are those of {craft.name}, and were not measured.",
    )
    write_file(path, [format_craft(table, origin).encode()])
    print_status(f"spacecraft: {path}")
    summary = {"craft": craft.name, "fitted": {key: getattr(table, key) for key in keys}}
    return Findings(summary) | thermal_fit.compare(runs, predictions)


def _read_runs(options: dict[str, Any]) -> list[TelemetryRun]:
    from sim.research.telemetry_tables import read_telemetry

    volts = options["volts"]
    if volts is not None and not 0 < volts <= 10_000:
        raise InputError("bad-options", f"--volts must be above 0 and at most 10000, not {volts:g}")
    with working("reading telemetry"):
        runs = [read_telemetry(Path(file), options["columns"], volts) for file in options["file"]]
    for one, other in combinations(runs, 2):
        if one.temperature_k.tobytes() == other.temperature_k.tobytes():
            message = f"{one.name} and {other.name} have the same temperatures: give each run once"
            raise InputError("bad-telemetry", message)
    return runs


def _rounded(craft: Spacecraft, keys: tuple[str, ...], name: str) -> SpacecraftTable:
    """Return the table of a fitted spacecraft, with five digits in each fitted value."""
    values: dict[str, Any] = {key: float(f"{getattr(craft, key):.5g}") for key in keys}
    try:
        return SpacecraftTable.from_spacecraft(replace(craft, name=name, **values))
    except msgspec.ValidationError as error:
        advice = "check their units, and add runs in which the load changes"
        message = f"no valid spacecraft fits these tables ({error}): {advice}"
        raise InputError("bad-telemetry", message) from None


def show_craft(summary: dict[str, Any]) -> None:
    """Print the errors of each run as a table, below the notes and the fitted values."""
    from sim.research.thermal_fit import MODELS

    runs = summary["runs"]
    names = [Path(run["file"]).name for run in runs]
    fields = [("spacecraft", summary["craft"])]
    for note in dict.fromkeys(note for run in runs for note in run["notes"]):
        files = [name for name, run in zip(names, runs, strict=True) if note in run["notes"]]
        fields.append(("note", note if files == names else f"{', '.join(files)}: {note}"))
    fields += [(key, f"{value:g}") for key, value in summary.get("fitted", {}).items()]
    print_fields(fields)
    models = list(runs[0]["errors"])
    print_line("", "RMS error in °C, and the worst error, from each run's first temperature alone.")
    if "two_bodies" in models:
        print_line("Two bodies and one body are fitted to the other runs only.")
    rows = [
        (
            name,
            f"{run['hours']:.1f} h",
            f"{run['mean_load_w']:,.1f} W",
            f"{run['peak_c']:.0f} °C",
            *(f"{each['rms_k']:.2f} ({each['worst_k']:+.1f})" for each in run["errors"].values()),
        )
        for name, run in zip(names, runs, strict=True)
    ]
    print_table(["RUN", "LENGTH", "LOAD", "PEAK", *(MODELS[m].upper() for m in models)], rows, "")
    for name, run in zip(names, runs, strict=True):
        if run["errors"][models[0]]["rms_k"] > GOOD_RMS_K:
            print_warning(f"the model misses {name} by more than {GOOD_RMS_K:g} °C RMS")
    if models == ["fitted"]:
        print_warning("one run cannot test its own fit: give two or more, under different loads")
