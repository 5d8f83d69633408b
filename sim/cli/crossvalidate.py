"""`meshsim crossvalidate`: tests the access model on sites and days that it was not fitted to."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click

from meshd.base.names import fold, not_found
from meshd.base.options import Argument, Option
from meshd.cli.output import Catalog, Constellation, Json, LinkRules, print_fields, print_table
from meshd.host.adapters.access_files import credits_of
from meshd.host.adapters.terminal import print_line, working
from protocols.errors import InputError
from sim.cli.options import NoOut
from sim.cli.studies import AccessSeed, Gateways, Out, StudyCommand, open_access, start_study
from sim.cli.validate import check_profile_path, write_profile
from sim.report.study_folder import Findings

if TYPE_CHECKING:
    from sim.research.cross_validation import SiteDay

Traces = Annotated[
    Path,
    Argument(
        help="Table with a row for each file of round-trip times, and the columns site, file, "
        "terminal and pop. It may also have server, series, columns and note."
    ),
]
Given = Annotated[
    str | None,
    Option(
        "--access",
        metavar="FILE|starlink",
        help="An access profile to test at every site, in addition to the fitted ones.",
    ),
]
Home = Annotated[
    str | None,
    Option(
        metavar="SITE",
        help="Site to which the profile of --access was fitted. It is left out of that profile's "
        "test, and its percentiles are a second baseline.",
    ),
]
Save = Annotated[
    Path | None,
    Option(
        metavar="FILE.toml",
        help="Write the profile of --access, or else that of the most typical site, with the range "
        "that its predictions had between sites.",
    ),
]

_TESTS = {
    "site": "site left out",
    "day": "day left out",
    "given": "given profile",
    "home": "given, against home",
}
"""The label of each test, by its key in the summary."""


def crossvalidate(
    context: click.Context,
    traces: Traces,
    access: Given = None,
    home: Home = None,
    save: Save = None,
    seed: AccessSeed = 1,
    constellation: Constellation = None,
    catalog: Catalog = None,
    stations: Gateways = None,
    link: LinkRules = None,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Test the access model on sites and days that it has not seen.

    Each site, and then each UTC day, is left out in turn and predicted from the rest. The errors
    stand beside those of a baseline without a model, which quotes the percentiles of the rest.

    Example: meshsim crossvalidate traces.csv --constellation starlink-1
    """
    command = start_study(context)
    command.deliver(_findings(command, context.params), _show)


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from sim.research.cross_validation import cross_validate

    if options["home"] and not options["access"]:
        raise InputError("bad-options", "--home names the site of a profile: give --access too")
    if options["save"]:
        check_profile_path(Path(options["save"]), "--save")
    given = open_access(options["access"])
    cases, unused, notes = _fit_each(command, options)
    sites = {fold(case.site): case.site for case in cases}
    home = options["home"] and sites.get(fold(options["home"]))
    if options["home"] and not home:
        raise not_found("unknown-site", "usable site", options["home"], list(sites.values()))
    days = sorted({case.day for case in cases})
    if len(sites) < 2 and len(days) < 2:
        reasons = "".join(f"; {each['site']}, {each['day']}: {each['reason']}" for each in unused)
        raise InputError("bad-measurements", f"fewer than two sites or days are usable{reasons}")
    findings, profile = cross_validate(cases, given, home, options["seed"])
    if options["save"]:
        tested = f"Tested at {len(sites):,} sites of {Path(options['traces']).name}."
        write_profile(Path(options["save"]), profile, [tested])
    too_fast = [
        {"site": case.site, "day": case.day, "share": case.profile.too_fast_share}
        for case in cases
        if case.profile.too_fast_share
    ]
    summary = {"sites": len(sites), "days": days, "unused": unused, "notes": notes}
    sources = credits_of(options["access"])
    return findings | Findings({**summary, "too_fast": too_fast}, credits=sources)


def _fit_each(
    command: StudyCommand, options: dict[str, Any]
) -> tuple[list[SiteDay], list[dict[str, str]], list[str]]:
    """Return the usable days of all listed traces, the unusable ones, and the readers' notes."""
    from sim.research.cross_validation import SiteDay, read_trace_list, site_days

    with working("reading round trips"):
        traces = read_trace_list(Path(options["traces"]))
    cases = []
    unused = []
    with working("fitting each site and day") as advance:
        for done, trace in enumerate(traces, 1):
            study = command.open((), "15s", int(trace.measured.sent_at[0]))
            for each in site_days(study, trace, options["seed"]):
                if isinstance(each, SiteDay):
                    cases.append(each)
                else:
                    unused.append({"site": trace.site, "day": each[0], "reason": each[1]})
            advance(done / len(traces))
    notes = [f"{trace.site}: {note}" for trace in traces for note in trace.measured.notes]
    return cases, unused, notes


def _show(summary: dict[str, Any]) -> None:
    from meshd.orbits.contacts.access_profile import RANGED

    print_fields(list(_fields(summary)))
    tests = {label: summary["tests"][key] for key, label in _TESTS.items() if summary["tests"][key]}
    print_line("", "Median absolute error of each percentile of the round trip:")
    rows = [
        (label, str(test["count"]), name, *(f"{error:.0%}" for error in test[name].values()))
        for label, test in tests.items()
        for name in ("model", "baseline")
    ]
    print_table(["TEST", "CASES", "PREDICTOR", "P5", "P50", "P95", "WORST"], rows, "")
    print_line("")
    for label, test in tests.items():
        ends = test["range"]
        spans = (f"{p} {ends[f'{p}_low']:.2f} to {ends[f'{p}_high']:.2f}" for p in RANGED)
        lost = [p for p in RANGED if test["model"][p] >= test["baseline"][p]]
        verdict = (
            f"does not beat the baseline at {', '.join(lost)}" if lost else "beats the baseline"
        )
        print_line(
            f"{label.capitalize()}: the model {verdict}. It is closer in {test['model_wins']:,} of "
            f"{test['count']:,} cases.",
            f"  Measured / predicted, in 8 of 10 cases: {', '.join(spans)}.",
        )


def _fields(summary: dict[str, Any]) -> Iterator[tuple[str, str]]:
    for key, count in (("site", summary["sites"]), ("day", len(summary["days"]))):
        yield (
            f"{key}s",
            f"{count:,}" + ("" if summary["tests"][key] else ", so none can be left out"),
        )
    yield from (("note", note) for note in summary["notes"])
    unused: dict[str, list[str]] = {}
    for each in summary["unused"]:
        unused.setdefault(f"{each['day']}, {each['reason']}", []).append(each["site"])
    for why, sites in unused.items():
        yield "not used", f"{why}: {', '.join(sites) if len(sites) < 4 else f'{len(sites)} sites'}"
    for each in summary["too_fast"]:
        beaten = f"pings beat the light time in {each['share']:.0%} of the slots"
        yield "wrong path", f"{each['site']}, {each['day']}: {beaten}"
