"""`meshsim grade`: benchmarks a user's link policies and routing rules against built-in ones."""

from dataclasses import asdict, replace
from itertools import combinations
from pathlib import Path
from random import Random
from typing import Annotated, Any

import click

from meshd.base.intake.functions import (
    UserFunction,
    functions_in,
    is_function_name,
    split_function_name,
)
from meshd.base.intake.places import split_places
from meshd.base.options import Argument, Option
from meshd.cli.output import Catalog, Json, LinkRules, Stations, print_table
from meshd.host.adapters.sky_files import check_memory
from meshd.host.adapters.terminal import print_json, print_status, working
from meshd.host.adapters.user_files import (
    SETTINGS_BYTES_MAX,
    read_user_function,
    read_user_text,
    with_user_functions,
)
from meshd.host.offline import OfflineSource
from meshd.orbits.contacts import LinkPolicy, policy_with, rules_of
from meshd.orbits.contacts.plan_builder import LaserCounts
from meshd.orbits.contacts.unused_settings import SettingUse
from meshd.orbits.sky import Sky, format_time, parse_duration
from meshd.orbits.sky.walker import WALKER_EPOCH
from meshd.queries.timeline import check_step
from meshd.scheduler.placement.own_rule import PARAMETERS as PLACEMENT
from protocols.errors import InputError
from sim.benchmarks.grading import BUILT_IN_RULES, Exam, Grade
from sim.cli.judge import grade_placement

PAIRING = ("terminals", "isl_range_min_km", "tick_ns", "rules")
"""Link settings that only some link policies follow, and that are checked for each row."""

CITIES = "London,New York,Los Angeles,Sao Paulo,Lagos,Johannesburg,Delhi,Singapore,Tokyo,Sydney"
"""Ground stations that exchange packets if `--stations` is not given."""

LEGEND = (
    "STRETCH: delay divided by the great-circle light time, median / 95th percentile. Undelivered",
    "packets count as infinite, shown as -. CHANGES: route changes per pair and hour. TURNS: laser",
    "acquisitions per satellite and hour. STATE: most sites whose links one decision read.",
    "PLAN, ROUTE: CPU time to compute the contact plan, and to route one packet. LASERS: links",
    "that are usable, of those that the link policy requests.",
)
"""Lines printed below the table to explain its columns."""

Function = Annotated[
    str,
    Argument(
        metavar="FILE.py[:FUNCTION]",
        help="Python file whose functions to grade. Append :FUNCTION to grade only one.",
    ),
]
Constellation = Annotated[
    str | None,
    Option(
        "--constellation",
        help="Constellation preset (see `meshd constellations`) or constellation code. Default: "
        "starlink-1, unless --catalog is given.",
    ),
]
Start = Annotated[
    str | None,
    Option(
        "--at",
        help="Start time, such as 2026-01-01T12:00Z. Default: the epoch of the preset, or the "
        "newest epoch in the catalogue.",
    ),
]
Length = Annotated[str, Option("--for", help="Time span to simulate, such as 90s or 1h.")]
Every = Annotated[
    str, Option("--interval", help="Interval at which each pair of stations sends a packet.")
]
Pairs = Annotated[
    int,
    Option(
        min=1, help="Maximum number of station pairs. If there are more, a random sample is used."
    ),
]
Seed = Annotated[int, Option(help="Random seed for the station pairs and for classes.")]


def grade(
    command: click.Context,
    file: Function,
    constellation: Constellation = None,
    catalog: Catalog = None,
    stations: Stations = None,
    link: LinkRules = None,
    start: Start = None,
    duration: Length = "5m",
    every: Every = "15s",
    pairs: Pairs = 45,
    seed: Seed = 1,
    json: Json = False,
) -> None:
    """Benchmark your own link policies, routing rules and placement rules.

    Your functions and the built-in ones carry the same packets, and are compared by delivery,
    stretch, hop count, route changes and CPU time. A function with the parameters (sky, at) is a
    link policy, which chooses the inter-satellite links. A function with (view, here, destination)
    is a routing rule, and so is a class whose __call__ has them. Without --stations, the packets
    travel between ten large cities.

    A rule with (view, shard) is a placement rule, and gets one run of `meshsim judge`.

    Example: meshsim grade mine.py --constellation iridium --for 1h
    """
    if placement := _placement_rules(file):
        _refuse_packet_options(command)
        grade_placement(placement, constellation, catalog, link or [], seed, json)
        return
    policies, rules = _functions(file)
    preset = constellation or (None if catalog else "starlink-1")
    settings = link or []
    given = with_user_functions(rules_of(settings))
    shared = [rule for rule in settings if "isl" in given or "step_ns" not in rules_of([rule])]
    source = OfflineSource(preset, catalog, None, shared, unchecked=PAIRING if policies else ())
    context = source.open(split_places(stations or [CITIES]))
    assert context.loaded is not None and context.policy is not None
    sky = context.loaded.sky
    length = parse_duration(duration)
    step = parse_duration(every)
    epochs = sky.satellites.epochs()
    at = context.at(start) if start else WALKER_EPOCH if epochs is None else int(epochs.max())
    check_step(step, length)
    check_memory(sky.n_sites, length)
    context.report_source(at, length)
    ends = _pairs([sky.index_of(name) for name in context.names], pairs, seed)
    exam = Exam(sky, ends, range(at, at + max(length, 1), step), seed)
    grades = _grades(exam, _policies(sky, context.policy, given, policies), rules)
    _print_grades(grades, len(ends), every, format_time(at), json)


def _print_grades(grades: list[Grade], pairs: int, every: str, start: str, json: bool) -> None:
    if json:
        print_json({"from": start, "pairs": pairs, "grades": [*map(asdict, grades)]})
    else:
        _show(grades)
        asked = f"{pairs} pairs, every {every} from {start}"
        print_status("", f"{grades[0].packets:,} packets each: {asked}.", *LEGEND)
    counts = {each.links: LaserCounts(each.lasers_requested, each.lasers_usable) for each in grades}
    for name, own in counts.items():
        if own.usable < own.requested and is_function_name(name):
            print_status(f"meshsim: warning: {name}: {own.describe()}")


def _placement_rules(text: str) -> list[UserFunction]:
    """Return the placement rules in `FILE.py[:NAME]`, unless it has other things to grade too."""
    file, name = split_function_name(text)
    if not file.endswith(".py"):
        return []
    found = functions_in(file, read_user_text(Path(file), SETTINGS_BYTES_MAX))
    chosen = {each: parameters for each, parameters in found.items() if name in ("", each)}
    kinds = {(len(parameters), "".join(parameters[:1])) for parameters in chosen.values()}
    if kinds & {(2, "sky"), (3, "view")}:
        return []
    if name and len(found.get(name, ())) == len(PLACEMENT) and read_user_function(text).is_class:
        return [read_user_function(text)]  # A link policy cannot be a class.
    return [read_user_function(f"{file}:{each}") for each in chosen if chosen[each] == PLACEMENT]


def _refuse_packet_options(command: click.Context) -> None:
    """Raise InputError "usage" if an option was given that only concerns the test packets."""
    for option in command.command.params:
        is_of_packets = option.name in ("stations", "start", "duration", "every", "pairs")
        if is_of_packets and command.params[str(option.name)] != option.default:
            raise InputError("usage", f"{option.opts[0]} does not apply to a placement rule")


def _functions(text: str) -> tuple[list[UserFunction], list[UserFunction]]:
    """Return the link policies and the routing rules in `FILE.py` or `FILE.py:FUNCTION`.

    A function's parameters decide which of the two it is.

    Raises:
        InputError: "bad-function" if the file is not Python or contains neither kind.
    """
    file, name = split_function_name(text)
    if not file.endswith(".py"):
        raise InputError("bad-function", f"{text} is not a Python file: the name must end in .py")
    found = functions_in(file, read_user_text(Path(file), SETTINGS_BYTES_MAX))
    if name and name not in found:
        read_user_function(text).load()  # raises an error that lists the file's functions
    kinds: dict[tuple[int, str], list[UserFunction]] = {(2, "sky"): [], (3, "view"): []}
    for each, parameters in found.items():
        kind = len(parameters), "".join(parameters[:1])
        if name:
            kind = next((known for known in kinds if known[0] == len(parameters)), kind)
        function = read_user_function(f"{file}:{each}")
        is_helper = not name and (
            function.is_class if kind == (2, "sky") else kind in kinds and function.is_helper_class
        )
        if kind in kinds and name in ("", each) and not is_helper:
            kinds[kind].append(function)
        elif not name:
            advice = f"; grade it alone, as {function}" if parameters == PLACEMENT else ""
            print_status(f"meshsim: {each}({', '.join(parameters)}) is not graded{advice}")
    if not any(kinds.values()):
        forms = "def NAME(sky, at), def NAME(view, here, destination), or a class with such a call"
        raise InputError("bad-function", f"{text} has nothing to grade: write {forms}")
    return kinds[2, "sky"], kinds[3, "view"]


def _pairs(sites: list[int], most: int, seed: int) -> list[tuple[int, int]]:
    """Return all pairs of the sites, or a random sample of `most` pairs if there are more."""
    pairs = list(combinations(dict.fromkeys(sites), 2))
    if not pairs:
        raise InputError("usage", "give at least two stations, such as --stations London,Sydney")
    return pairs if len(pairs) <= most else sorted(Random(seed).sample(pairs, most))


def _policies(
    sky: Sky, default: LinkPolicy, given: dict[str, Any], own: list[UserFunction]
) -> list[LinkPolicy]:
    """Return the link policies to grade, starting with the constellation's default policy.

    The other built-in policies are included only if the user has supplied a policy in `own`.
    """
    if not own:
        return [replace(default, routing=None)]
    rules = given | {"routing": None}
    step = rules.pop("step_ns", None)
    names = [name for name in ("plus-grid", "fitted", "nearest") if name != default.isl]
    built_in = [
        policy_with(sky, rules | {"isl": n}) for n in names if sky.shells or n != "plus-grid"
    ]
    mine = [policy_with(sky, rules | {"isl": each, "step_ns": step}) for each in own]
    policies = [replace(default, routing=None), *built_in, *mine]
    for policy in policies:
        for line in SettingUse(sky, policy).warnings(name for name in PAIRING if name in given):
            print_status(f"meshsim: warning: in the row {policy.name}, {line}")
    return policies


def _grades(exam: Exam, policies: list[LinkPolicy], own: list[UserFunction]) -> list[Grade]:
    """Grade every routing rule on the first policy, and the default rule on the other policies.

    If the user has no routing rules (`own` is empty), only the default rule is graded.
    """
    grades: list[Grade] = []
    for policy in policies:
        rules: list[str | UserFunction] = [*BUILT_IN_RULES, *own]
        rules = rules if own and not grades else rules[:1]
        with working(f"grading over {policy.name}") as advance:
            grades += exam.grades(policy, rules, advance)
    return grades


def _show(grades: list[Grade]) -> None:
    def number(value: float | None, digits: int) -> str:
        return "-" if value is None else f"{value:,.{digits}f}"

    print_table(
        (
            "LINKS",
            "ROUTING",
            "DELIVERED",
            "STRETCH",
            "HOPS",
            "CHANGES",
            "TURNS",
            "STATE",
            "PLAN",
            "ROUTE",
            "LASERS",
        ),
        [
            (
                each.links.rpartition(":")[2],
                each.routing.rpartition(":")[2],
                f"{each.delivered:.1%}",
                f"{number(each.stretch_median, 2)} / {number(each.stretch_p95, 2)}",
                number(each.hops_median, 0),
                number(each.route_changes_per_pair_hour, 0),
                number(each.acquisitions_per_satellite_hour, 1),
                f"{each.sites_read:,}",
                f"{each.plan_s:.1f} s",
                f"{each.route_ms:.2f} ms",
                f"{each.lasers_usable:,} of {each.lasers_requested:,}",
            )
            for each in grades
        ],
        "",
    )
