"""`meshsim history`: prints what clients asked and were told, and checks the promises."""

from pathlib import Path
from typing import Annotated

import click
import msgspec

from meshd.base.options import Argument, Option
from meshd.host.adapters.terminal import print_bytes, print_line, print_status, print_warning
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import InputError
from protocols.types import SECOND, Instant
from sim.cli.output import EXIT_UNMET, print_verdict
from sim.fuzz.generator import generate_scenario
from sim.fuzz.histories import history_of_run
from sim.history.checker import check_history
from sim.history.entries import Entry, History, InjectFault, parse_history, to_json_lines
from sim.report.run_folder import read_outcome
from sim.scenario.files import read_scenario

SHARDS_SHOWN = 4
"""Number of shards of a job whose hashes are printed on a line."""

HASH_SHOWN = 6
"""Number of trailing characters of a hash that are printed."""

Source = Annotated[
    Path | None,
    Argument(
        help="A folder written by `meshsim run`, a history in JSON Lines, or a scenario's .toml "
        "file to run. Default: the scenario that `meshsim swarm` generates from --seed."
    ),
]
Seed = Annotated[int, Option(min=0, help="Random seed with which the scenario is run.")]
JsonLines = Annotated[
    bool, Option("--json", help="Print the history as JSON Lines, which this command reads.")
]


def history(source: Source = None, seed: Seed = 1, json: JsonLines = False) -> None:
    """Print what clients asked and were told, and check the promises.

    Only scenarios with a [liveness] table have a history. A scenario is run without the nodes'
    invariants, so that a failing one reaches its end.

    Exit status: 0 if every promise held; 1 if one was broken; 2 if there is no history.

    Example: meshsim history --seed 17
    """
    entries = _history_of(source, seed)
    if not entries:
        message = f"{source} has no history; a run needs [liveness] and the heap driver for one"
        raise InputError("bad-history", message)
    anomalies = check_history(entries)
    if json:
        print_bytes(to_json_lines(entries))
        print_status(*map(str, anomalies))
    else:
        for entry in entries:
            print_line(_line(entry, entries[0].at))
        for anomaly in anomalies:
            print_verdict("broken", str(anomaly), good=False)
        if not anomalies:
            print_verdict("every promise held", good=True)
    if all(isinstance(entry.value, InjectFault) for entry in entries):
        print_warning(
            "the history has only faults, so nothing was checked. It does not record packets or "
            "standing jobs, which the invariants of `meshsim run` check"
        )
    if anomalies:
        raise click.exceptions.Exit(EXIT_UNMET)


def _history_of(source: Path | None, seed: int) -> History:
    if source is None:
        return history_of_run(generate_scenario(seed).scenario, seed, Path())
    if source.is_dir():
        return read_outcome(source).history
    if source.suffix != ".toml":
        return parse_history(read_user_text(source))
    document = read_scenario(source)
    if document.scenario.script:
        message = f"{source} has a script: run it with `meshsim run`, and give the run's folder"
        if document.scenario.liveness is None:
            message += ". First add a [liveness] table, without which a run has no history"
        raise InputError("bad-history", message)
    return history_of_run(document.with_scenario(document.scenario).scenario, seed, document.folder)


def _line(entry: Entry, start: Instant) -> str:
    """Format an entry on one line. Tables of hashes are abridged."""
    fields = msgspec.to_builtins(entry.value)
    words = [fields.pop("f"), *(f"{key}={_short(value)}" for key, value in fields.items())]
    words += [f"[{entry.code}]"] * bool(entry.code) + ["(final)"] * entry.final
    after_s = (entry.at - start) / SECOND
    return f"{after_s:8.3f} s {entry.op:5} {entry.type:7} {entry.node or '-'}  {' '.join(words)}"


def _short(value: object) -> str:
    if isinstance(value, dict):
        hashes = [f"{shard}:{text[-HASH_SHOWN:]}" for shard, text in value.items()]
        return ",".join(hashes[:SHARDS_SHOWN] + ["..."] * (len(hashes) > SHARDS_SHOWN))
    return ",".join(value) if isinstance(value, tuple | list) else str(value)
