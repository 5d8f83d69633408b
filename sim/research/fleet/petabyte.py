"""Answers "How long does a petabyte take?" with the planner of `meshsim transfer`."""

import shlex
from typing import Any

from meshd.host.offline import OfflineSource
from protocols.errors import MeshError
from sim.research.fleet.answer import Answer, AnswerTable, rounded
from sim.research.fleet.assumptions import AssumptionReader
from sim.research.fleet.shells import StudiedFleet
from sim.research.transfer import open_transfer, plan_transfer
from sim.research.transfer.report import format_span

PETABYTE = 10**15
"""The size of the transfer, in bytes."""

QUESTION = "How long does a petabyte take?"
"""The heading of the answer."""


def answer_petabyte(fleet: StudiedFleet, assumed: AssumptionReader) -> Answer:
    """Plan the transfer of a petabyte between two places, over the fleet and its relays."""
    ends = (assumed.text("transfer.from"), assumed.text("transfer.to"))
    laser_gbps = assumed["transfer.laser_gbps"]
    rates = [
        f"isl_rate_bps={laser_gbps:.12g}e9",
        f"ground_rate_bps={assumed['transfer.ground_gbps']:.12g}e9",
    ]
    paths = int(assumed["transfer.paths"])
    within_h = assumed["transfer.within_h"]
    try:
        study = open_transfer(OfflineSource(fleet.name, link=rates), ends)
        plan = plan_transfer(study, PETABYTE, paths).summary
    except MeshError as error:
        # A fleet that cannot join the two places still gets the rest of its report.
        text = f"The transfer cannot be planned: {error.message}."
        numbers = {"duration_s": None, "error": error.code}
        return Answer(QUESTION, "-", "no transfer", text, numbers)
    about = "" if plan["planned_share"] == 1 else "about "
    reason = (
        f"From {plan['from']} to {plan['to']}, a petabyte takes {about}"
        f"{format_span(plan['duration_s'])} at {rounded(plan['mean_gbps'])} Gb/s."
    )
    if within_h:
        reason += (
            f" That is {rounded(plan['duration_s'] / 3_600 / within_h)} times "
            f"{assumed.whose('transfer.within_h')} reference time of {within_h:g} h."
        )
    network = f"{'' if fleet.relays else 'without relays, '}at {_rates(assumed)}"
    words = ["meshsim", "transfer", *ends, "--size", "1PB", "--constellation", fleet.name]
    words += ["--paths", str(paths), "--link", rates[0], "--link", rates[1]]
    return Answer(
        QUESTION,
        _hours_or_days(plan["duration_s"]),
        f"from {plan['from']} to {plan['to']}, {network}",
        f"{reason} The transfer runs {network}. The limit is {plan['limit']['text']}.",
        plan,
        tables=[_table(plan, laser_gbps)],
        notes=_notes(plan, shlex.join(words)),
    )


def _rates(assumed: AssumptionReader) -> str:
    """Name the link rates and their author. Even Starlink's laser rate is our choice here."""
    return " and ".join(
        f"{assumed.whose(key)} {link} rate of {assumed[key]:,.12g} Gb/s"
        for link, key in (("ground", "transfer.ground_gbps"), ("laser", "transfer.laser_gbps"))
    )


def _hours_or_days(seconds: float) -> str:
    return f"{seconds / 3_600:.1f} h" if 3_600 <= seconds < 2 * 86_400 else format_span(seconds)


def _table(plan: dict[str, Any], laser_gbps: float) -> AnswerTable:
    daemons = plan["daemons"]
    is_exact = plan["optimum"]["method"] == "linear-program"
    durations = {
        "planned over coming contacts": plan["duration_s"],
        "the optimum" if is_exact else "a bound that no plan can beat": plan["optimum"][
            "duration_s"
        ],
        "today's meshd daemons": daemons["duration_s"],
        "those daemons with an unlimited window": daemons["duration_without_window_s"],
        "one unbroken laser link, for comparison": 8 * PETABYTE / (laser_gbps * 1e9),
    }
    rows = [
        (name, "never", "-")
        if seconds is None
        else (name, _hours_or_days(seconds), f"{rounded(8 * PETABYTE / seconds / 1e9)} Gb/s")
        for name, seconds in durations.items()
    ]
    return AnswerTable("Time for one petabyte", ("Method", "Time", "Mean rate"), rows)


def _notes(plan: dict[str, Any], command: str) -> list[str]:
    notes = [
        "The transfer has the network to itself, in clear weather, and satellites can store any "
        "amount of data between contacts. Which satellites link is meshd's choice, and not an "
        "operator's.",
        "The rate of a ground link and the number of paths are our figures, and often set the "
        "limit. The time is therefore an example and not the capacity of the fleet.",
        f"To repeat it: {command}",
    ]
    if plan["planned_share"] < 1:
        share = rounded(100 * plan["planned_share"], 2)
        notes.insert(
            -1, f"The first {share}% is planned path by path, and the rest is extrapolated."
        )
    return notes
