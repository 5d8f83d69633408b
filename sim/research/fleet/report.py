"""Lists the questions of the fleet report, and collects their answers."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from meshd.base.names import did_you_mean
from protocols.errors import InputError
from sim.research.fleet.answer import Answer, Claim
from sim.research.fleet.assumptions import DEFAULTS, VERDICT_KEYS, Assumption, AssumptionReader
from sim.research.fleet.crowding import answer_crowding
from sim.research.fleet.ground import answer_ground
from sim.research.fleet.heat import answer_heat
from sim.research.fleet.lifetime import answer_lifetime
from sim.research.fleet.night_sky import answer_night_sky
from sim.research.fleet.petabyte import answer_petabyte
from sim.research.fleet.power import answer_power
from sim.research.fleet.shells import FILED_FLEET, StudiedFleet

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

BORROWED = "assuming SpaceX's data centre satellite"
"""The words that mark each figure for which another fleet takes SpaceX's spacecraft."""

CHANGED = "with inputs changed by the user"
"""The words that mark a title or a headline figure once a number behind it has been changed."""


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
    """Answer one question for a fleet, and say in each headline whose inputs it rests on.

    The claims are about SpaceX's fleet, so any other gets the figures without verdicts.
    """
    reader = AssumptionReader(assumptions)
    answer = QUESTIONS[name](fleet, reader)
    used = reader.used()
    label = answer.figure_label
    text = answer.text
    if not fleet.is_filed and any(one.key.startswith("spacecraft.") for one in used):
        label += f", {BORROWED}"
        text = f"We are {BORROWED}. {text}"
    if _changes(used):
        label += f", {CHANGED}"
    claims = [_with_changes(claim, used) for claim in answer.claims if fleet.is_filed]
    return Chapter(name, replace(answer, figure_label=label, text=text, claims=claims), used)


def _changes(assumptions: Iterable[Assumption]) -> str:
    """List the numbers that the user has changed. An answer names its own place and date."""
    changed = {
        one.key: f"{one.key} is {one.value:,.12g} instead of {DEFAULTS[one.key].value:,.12g}"
        for one in assumptions
        if one.origin == "yours" and not isinstance(one.value, str)
    }
    return "; ".join(changed.values())


def _with_changes(claim: Claim, used: Sequence[Assumption]) -> Claim:
    """Add the user's changes that can affect a verdict to its condition."""
    changes = _changes(one for one in used if one.key.startswith(claim.inputs))
    if not changes:
        return claim
    return claim._replace(condition=f"{claim.condition}, {CHANGED} ({changes})")


def idle_key_warnings(fleet: StudiedFleet, assumptions: Mapping[str, Assumption]) -> list[str]:
    """Warn of each changed threshold that has no effect, because the fleet gets no verdicts."""
    return [
        f"{key} has no effect, because only {FILED_FLEET} gets verdicts"
        for key in VERDICT_KEYS
        if not fleet.is_filed and assumptions[key].origin == "yours"
    ]


def title_of(fleet: StudiedFleet, chapters: Sequence[Chapter]) -> str:
    """Return a title that says whose claims are tested, or else whose spacecraft is assumed."""
    name = fleet.name if len(fleet.name) <= 40 else f"{fleet.name[:39]}…"
    title = f"{name}: figures for our model of its orbits, {BORROWED}"
    if fleet.is_filed:
        title = f"{name}: SpaceX's claims, tested on our model of its fleet"
    is_changed = any(_changes(chapter.assumptions) for chapter in chapters)
    return f"{title}, {CHANGED}" if is_changed else title


def description_of(fleet: StudiedFleet, chapters: Sequence[Chapter]) -> str:
    """Describe the fleet, and name each number behind the answers that the user has changed."""
    changes = _changes(one for chapter in chapters for one in chapter.assumptions)
    if not changes:
        return fleet.description
    return f"{fleet.description} Changed for this report: {changes}."


def summary_of(fleet: StudiedFleet, chapters: Sequence[Chapter]) -> dict[str, Any]:
    """Return the whole report as the data that `--json` prints."""
    summary: dict[str, Any] = {
        "constellation": fleet.name,
        "title": title_of(fleet, chapters),
        "description": description_of(fleet, chapters),
        "satellites": fleet.satellites,
        "relays": fleet.relays,
        "claims": [_record_of(claim) for each in chapters for claim in each.answer.claims],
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


def _record_of(claim: Claim) -> dict[str, str]:
    keys = ("claim", "verdict", "reason", "by", "condition", "headline")
    return {key: getattr(claim, key) for key in keys}


def csv_tables_of(chapters: Sequence[Chapter]) -> dict[str, dict[str, list[Any]]]:
    """Return the columns of each list of records in the answers, keyed like "power-shells"."""
    return {
        f"{each.name}-{name}": {column: [row[column] for row in rows] for column in rows[0]}
        for each in chapters
        for name, rows in each.answer.numbers.items()
        if isinstance(rows, list) and rows
    }
