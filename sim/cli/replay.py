"""`meshsim replay`: checks that a daemon's recorded events still produce the recorded effects."""

import time
from pathlib import Path
from typing import Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.core.revision import RELEASE_OF_REVISION, REVISION
from meshd.host.adapters.identity import SignatureCache
from meshd.host.adapters.terminal import print_json, print_line
from meshd.host.adapters.user_files import read_user_function
from meshd.orbits.sky.timescale import format_time
from protocols.errors import MeshError
from protocols.types import SECOND
from sim.cli.output import EXIT_UNMET, EXIT_USAGE, fail
from sim.replay import ReplayResult, replay_recording

RecordingsArgument = Annotated[
    list[Path], Argument(help="Recording files written by `meshd up --record`.")
]
Json = Annotated[bool, Option("--json", help="Print one JSON object per recording on stdout.")]
Routing = Annotated[
    str | None,
    Option(
        help="Custom routing rule that the recorded daemon used, such as mine.py:avoid_poles. "
        "Recordings do not contain its code."
    ),
]
Placement = Annotated[
    str | None,
    Option(help="Custom placement rule that the recorded daemon used, as FILE.py:FUNCTION."),
]


def replay(
    files: RecordingsArgument,
    routing: Routing = None,
    placement: Placement = None,
    json: Json = False,
) -> None:
    """Replay daemon recordings and check for identical behaviour.

    The recorded input events are fed to a new node, and its outputs (effects) are compared with the
    recorded ones.

    Exit status: 0 if the effects are the same; 1 if they differ; 2 if a file is unreadable. A
    difference in a recording from an earlier release is shown, with the release that repeats it
    exactly, but the status stays 0.

    Example: meshsim replay flight.rec
    """
    signatures = SignatureCache()
    differ = False
    for path in files:
        began = time.process_time()
        try:
            rules = [read_user_function(name) if name else None for name in (routing, placement)]
            result = replay_recording(_read(path), signatures.verify, *rules)
        except MeshError as error:
            fail(f"{path}: {error.message} [{error.code}]", EXIT_USAGE)
        rate = result.events / max(time.process_time() - began, 1e-9)
        if json:
            print_json(_as_json(path, result, rate))
        else:
            print_line(*_as_text(path, result, rate))
        differ = differ or not (result.same or _is_older(result))
    if differ:
        raise click.exceptions.Exit(EXIT_UNMET)


def _is_older(result: ReplayResult) -> bool:
    """Return whether the recording was made with an earlier revision of the node's logic."""
    return result.header.revision < REVISION


def _exact_release(result: ReplayResult) -> str | None:
    """Return the earlier release that repeats the recording exactly, or None if it is current."""
    if not _is_older(result):
        return None
    return RELEASE_OF_REVISION.get(result.header.revision, result.header.meshd)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise MeshError("unreadable-file", f"cannot be read: {error.strerror}") from None


def _as_json(path: Path, result: ReplayResult, rate: float) -> dict[str, Any]:
    facts: dict[str, Any] = {"file": str(path), "same": result.same, "events_per_s": round(rate)}
    rest = {name: getattr(result, name) for name in result.__struct_fields__ if name != "header"}
    header = result.header
    node = {"node": header.node.node, "name": header.node.name, "meshd": header.meshd}
    return {**facts, **node, **rest, "exact_release": _exact_release(result)}


def _as_text(path: Path, result: ReplayResult, rate: float) -> tuple[str, ...]:
    span = (result.last - result.first) / SECOND
    counts = (
        f"{result.events:,} events, {result.effects:,} effects, "
        f"{result.signatures:,} signatures over {span:,.1f} s"
    )
    difference = result.difference
    if difference is None:
        ends = {"cut": "the recording was cut short there", "failed": "there the node failed too"}
        end = f"; {ends[result.ended]}" if result.ended in ends else ""
        return (f"{path}: same effects ({counts}{end}; {rate:,.0f} events/s)",)
    where = f"event {difference.number:,}" + (
        f", effect {difference.effect}" if difference.effect else ""
    )
    header = result.header
    release = _exact_release(result)
    advice = (
        "  node behaviour has changed since that release, so this may not be a bug",
        f"  release {release} repeats this recording exactly",
    )
    return (
        f"{path}: differs at {where}, after {counts}",
        f"  at        {format_time(difference.at)}",
        f"  event     {difference.event}",
        f"  recorded  {difference.recorded}",
        f"  replayed  {difference.replayed}",
        f"  recorded by meshd {header.meshd} on Python {header.python}",
        *(advice if release else ()),
    )
