"""Turns close approaches into planned outages, for `meshd conjunctions --schedule`."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from meshd.base.units import parse_duration
from meshd.cli.outage import change_outages, known_outages
from meshd.cli.output import print_table
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_status, print_warning, working
from meshd.orbits.sky.timescale import format_time, parse_time
from meshd.queries.conjunctions.pauses import SAME_EVENT_NS, Threshold, key_of, superseded, time_of
from meshd.queries.conjunctions.report import Conjunction, SpaceObject
from protocols.errors import InputError, MeshError
from protocols.outage import OUTAGE_HORIZON_NS
from protocols.types import MILLISECOND, Duration

_NAME_CHARACTERS_MAX = 24
"""Number of characters of an object's name that fit into the reason for an outage."""


class PauseResult(msgspec.Struct, frozen=True):
    """The action that `--schedule` has taken for one object of one close approach."""

    tca: str
    object: SpaceObject
    other: SpaceObject
    result: str
    """One of "scheduled", "already-scheduled", "rescheduled", "not-a-node", "below-threshold",
    "superseded", "past" and "failed".
    """
    outage: str | None = None
    """The id of the node's outage for this approach, if it has one."""
    message: str = ""


@dataclass(frozen=True, slots=True)
class Pauses:
    """The options of `--schedule`: which approaches get an outage, how long, and who signs it."""

    client: Client
    operator: Path | None
    threshold: Threshold
    length_ns: Duration
    lasers_only: bool


def parse_pause(text: str | None) -> Duration:
    """Parse `--pause`, which has no default because no operator publishes its figure."""
    if text is None:
        raise InputError("usage", "--schedule needs the length of each outage, such as --pause 10m")
    length_ns = parse_duration(text)
    if not 0 < length_ns <= OUTAGE_HORIZON_NS:
        raise InputError("usage", "--pause must be more than 0s and at most 30d")
    return length_ns


def schedule(conjunctions: Sequence[Conjunction], pauses: Pauses) -> list[PauseResult]:
    """Plan an outage around each risky approach of a node, and account for every other one."""
    planner = _Planner(pauses)
    outdated = superseded(conjunctions)
    decisions = []
    with working("planning outages") as advance:
        for index, each in enumerate(conjunctions):
            for ends in ((each.first, each.second), (each.second, each.first)):
                if index in outdated:
                    decisions.append(PauseResult(each.tca, *ends, "superseded"))
                else:
                    decisions.append(planner.decide(each, *ends))
            advance((index + 1) / len(conjunctions))
    return decisions


class _Planner:
    """Plans the outage of one object at a time, given what the daemon knows already."""

    def __init__(self, pauses: Pauses) -> None:
        self._pauses = pauses
        known = known_outages(pauses.client)
        self._now = parse_time(known["now"])
        self._outages: list[dict[str, Any]] = known["outages"]
        catalog = pauses.client.get("/v1/outages/catalog")
        self._nodes = {entry["norad_id"]: entry["node"] for entry in catalog}

    def decide(self, conjunction: Conjunction, own: SpaceObject, other: SpaceObject) -> PauseResult:
        """Plan the outage of `own` for its approach to `other`, if it needs one."""
        pauses = self._pauses
        event = conjunction.tca, own, other
        node = self._nodes.get(own.norad_id)
        reason = f"close approach to {key_of(other)[:_NAME_CHARACTERS_MAX]}"
        earlier = self._planned(node, reason, time_of(conjunction))
        is_risky = pauses.threshold.is_reached_by(conjunction)
        if is_risky is False:
            kept = earlier[0] if earlier else None
            advice = f"its outage stays; to drop it, run meshd outage cancel {kept}" if kept else ""
            return PauseResult(*event, "below-threshold", kept, advice)
        if node is None:
            return PauseResult(*event, "not-a-node")
        begin = time_of(conjunction) - pauses.length_ns // 2
        if begin + pauses.length_ns <= self._now:
            return PauseResult(
                *event, "past", None, f"the mesh's clock shows {format_time(self._now)}"
            )
        if is_risky is None:
            return PauseResult(*event, "failed", None, "it has no probability; decide it by hand")
        request = {
            "node": node,
            "at": format_time(begin),
            "duration": f"{-(-pauses.length_ns // MILLISECOND)}ms",
            "lasers_only": pauses.lasers_only,
            "reason": reason,
            "replaces": earlier,
        }
        try:
            change = change_outages(pauses.client, "/v1/outages", pauses.operator, **request)
        except MeshError as error:
            return PauseResult(*event, "failed", None, error.message)
        done = "rescheduled" if earlier else "scheduled"
        result = done if change["changed"] else "already-scheduled"
        return PauseResult(*event, result, change["outages"][0]["id"])

    def _planned(self, node: str | None, reason: str, at: int) -> list[str]:
        """Return the ids of the outages that an earlier run has planned for the same approach."""
        found = []
        for outage in self._outages:
            if outage["node"] == node and outage["reason"] == reason:
                middle = (parse_time(outage["at"]) + parse_time(outage["until"])) // 2
                found += [outage["id"]] if abs(middle - at) <= SAME_EVENT_NS else []
        return found


def print_decisions(decisions: Sequence[PauseResult]) -> None:
    """Print what was done about each risky approach, and count the others."""
    shown = [
        each
        for each in decisions
        if each.message or each.result not in ("below-threshold", "superseded")
    ]
    head = ("TCA (UTC)", "OBJECT", "NUMBER", "RESULT", "OUTAGE", "NOTE")
    rows = [
        (e.tca, e.object.name, e.object.norad_id, e.result, e.outage, e.message or None)
        for e in shown
    ]
    print_table(head, rows, "no approach reaches the threshold, so no outage was planned")
    counts = Counter(each.result for each in decisions)
    if counts:
        listed = ", ".join(f"{count:,} {result}" for result, count in sorted(counts.items()))
        print_status(f"objects, two for each approach: {listed}")


def check_decisions(decisions: Sequence[PauseResult]) -> None:
    """Warn if no risky approach concerns a node, and raise "not-scheduled" if any has failed."""
    results = Counter(each.result for each in decisions)
    if results.keys() - {"below-threshold", "superseded"} == {"not-a-node"}:
        print_warning("none of these objects is a node: nodes are found by catalogue number")
    if results["failed"]:
        first = next(each for each in decisions if each.result == "failed")
        message = f"{results['failed']:,} of the outages could not be planned, such as that of "
        raise MeshError("not-scheduled", f"{message}{first.object.name}: {first.message}")
