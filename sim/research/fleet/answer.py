"""The form of an answer in the fleet report, and the functions that format its numbers."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, TypeAlias

from sim.report.plotting import Plot

Verdict: TypeAlias = Literal["holds", "holds in part", "does not hold", "undecided"]
Claimant: TypeAlias = Literal["the filing", "its critics", "the user"]

CLAIMANTS: dict[Claimant, str] = {
    "the filing": "SpaceX's filing",
    "its critics": "SpaceX's critics",
    "the user": "this report's user",
}
"""The name that the terminal and the page show for each source of a claim."""


class Claim(NamedTuple):
    """A statement of SpaceX's filing or of its critics, and whether the numbers support it."""

    claim: str
    verdict: Verdict
    reason: str
    by: Claimant = "the filing"
    condition: str = ""
    """The words that follow the verdict and name what it rests on, such as a threshold of ours."""
    inputs: tuple[str, ...] = ()
    """Prefixes of the keys of all assumptions that can change the verdict."""

    @property
    def headline(self) -> str:
        """The claim, its verdict and the verdict's condition, which are never shown apart."""
        return f"{self.claim}: {self.verdict} {self.condition}".rstrip()


class AnswerTable(NamedTuple):
    """A table of the page. Its first column holds labels, and the others formatted numbers."""

    title: str
    header: Sequence[str]
    rows: Sequence[Sequence[str]]


@dataclass(frozen=True, slots=True)
class Answer:
    """The answer to one question of the report."""

    question: str
    figure: str
    """The one number that sums up the answer, with its unit."""
    figure_label: str
    """The words that say what `figure` measures."""
    text: str
    """The answer in two or three sentences."""
    numbers: dict[str, Any]
    """The results for `--json`. Each list of records is also written as a CSV file."""
    claims: Sequence[Claim] = ()
    tables: Sequence[AnswerTable] = ()
    plots: Sequence[Plot] = ()
    notes: Sequence[str] = ()
    """Sentences about the method, and about what it leaves out."""


def verdict_of(fully: bool, partly: bool = False) -> Verdict:
    """Return the verdict on a claim, given whether it is true in full or at least in part."""
    return "holds" if fully else "holds in part" if partly else "does not hold"


def rounded(value: float, digits: int = 3) -> str:
    """Format a number with `digits` significant digits and no exponent, as in "81,700"."""
    if value == 0 or not math.isfinite(value):
        return f"{value:g}"
    decimals = digits - 1 - math.floor(math.log10(abs(value)))
    text = f"{round(value, decimals):,.{min(12, max(0, decimals))}f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def counted(number: float, noun: str, digits: int = 3) -> str:
    """Format a rounded number with its noun, as in "1 satellite" or "81,700 satellites"."""
    text = rounded(number, digits)
    return f"{text} {noun}{'s' * (text != '1')}"


def format_power(watts: float) -> str:
    """Format a power in the largest unit that leaves at least one digit before the point."""
    units = ((1e9, "GW"), (1e6, "MW"), (1e3, "kW"))
    size, unit = next((each for each in units if watts >= each[0]), (1.0, "W"))
    return f"{rounded(watts / size)} {unit}"


def format_distance(km: float | None) -> str:
    """Format a distance in kilometres or metres, or as "-" if there is none."""
    if km is None:
        return "-"
    return f"{rounded(km)} km" if km >= 1 else f"{km * 1e3:.0f} m"
