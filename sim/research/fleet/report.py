"""Lists the questions of the fleet report, and collects their answers."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from meshd.base.names import did_you_mean
from protocols.errors import InputError
from sim.research.fleet.answer import Answer
from sim.research.fleet.assumptions import DEFAULTS, Assumption, AssumptionReader
from sim.research.fleet.crowding import answer_crowding
from sim.research.fleet.ground import answer_ground
from sim.research.fleet.heat import answer_heat
from sim.research.fleet.lifetime import answer_lifetime
from sim.research.fleet.night_sky import answer_night_sky
from sim.research.fleet.petabyte import answer_petabyte
from sim.research.fleet.power import answer_power
from sim.research.fleet.shells import StudiedFleet

QUESTIONS: dict[str, Callable[[StudiedFleet, AssumptionReader], Answer]] = {
    "power": answer_power,
    "heat": answer_heat,
    "lifetime": answer_lifetime,
    "crowding": answer_crowding,
    "sky": answer_night_sky,
    "petabyte": answer_petabyte,
    "ground": answer_ground,
}
"""The function that answers each question, keyed by its name in `--only` and `--json`."""


class Chapter(NamedTuple):
    """One question of the report, with its answer and the assumptions that the answer read."""

    name: str
    answer: Answer
    assumptions: list[Assumption]


def select_questions(names: Sequence[str]) -> list[str]:
    """Return the named questions in the order of the report, or all of them if none is named.

    Raises:
        InputError: "bad-options" for an unknown name.
    """
    for name in names:
        if name not in QUESTIONS:
            message = f"no question is called {name!r}{did_you_mean(name, QUESTIONS)}"
            raise InputError("bad-options", f"{message}; choose from {', '.join(QUESTIONS)}")
    return [name for name in QUESTIONS if name in names or not names]


def write_chapter(name: str, fleet: StudiedFleet, assumptions: Mapping[str, Assumption]) -> Chapter:
    """Answer one question for a fleet."""
    reader = AssumptionReader(assumptions)
    answer = QUESTIONS[name](fleet, reader)
    return Chapter(name, answer, reader.used())


def description_of(fleet: StudiedFleet, chapters: Sequence[Chapter]) -> str:
    """Describe the fleet, and name each number behind the answers that the user has changed.

    A changed place or date is left out, because the answer itself names it.
    """
    changed = {
        one.key: f"{one.key} is {one.value:,.12g} instead of {DEFAULTS[one.key].value:,.12g}"
        for chapter in chapters
        for one in chapter.assumptions
        if one.origin == "yours" and not isinstance(one.value, str)
    }
    if not changed:
        return fleet.description
    return f"{fleet.description} Changed for this report: {'; '.join(changed.values())}."


def summary_of(fleet: StudiedFleet, chapters: Sequence[Chapter]) -> dict[str, Any]:
    """Return the whole report as the data that `--json` prints."""
    summary: dict[str, Any] = {
        "constellation": fleet.name,
        "description": description_of(fleet, chapters),
        "satellites": fleet.satellites,
        "relays": fleet.relays,
        "claims": [claim._asdict() for each in chapters for claim in each.answer.claims],
    }
    for each in chapters:
        summary[each.name] = {
            "question": each.answer.question,
            "answer": each.answer.text,
            **each.answer.numbers,
            "notes": list(each.answer.notes),
            "assumptions": {
                one.key: {"value": one.value, "origin": one.origin, "meaning": one.meaning}
                for one in each.assumptions
            },
        }
    return summary


def csv_tables_of(chapters: Sequence[Chapter]) -> dict[str, dict[str, list[Any]]]:
    """Return the columns of each list of records in the answers, keyed like "power-shells"."""
    return {
        f"{each.name}-{name}": {column: [row[column] for row in rows] for column in rows[0]}
        for each in chapters
        for name, rows in each.answer.numbers.items()
        if isinstance(rows, list) and rows
    }
