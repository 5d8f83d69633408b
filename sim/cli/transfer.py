"""`meshsim transfer`: plans a bulk transfer over parallel paths and future contacts."""

import math
from dataclasses import replace
from typing import Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.cli.output import Catalog, Constellation, Json, LinkRules, PlanFile, print_definitions
from meshd.host.adapters.terminal import working
from sim.cli.options import NoOut
from sim.cli.studies import Out, Start, StudyCommand, format_gbps, start_study
from sim.report.study_folder import Findings

Source = Annotated[
    str, Argument(help="Site that has the data: a city, a satellite, or LAT,LON in degrees.")
]
Target = Annotated[str, Argument(help="Site that receives the data, in the same forms.")]
Size = Annotated[str, Option(help="Amount of data, such as 500GB, 20TB or 1PB.")]
Rate = Annotated[
    str | None,
    Option(
        help="Data rate of every link, such as 100Gbps. Default: 100Gbps for lasers and 10Gbps "
        "for ground links, or what --link isl_rate_bps=... and ground_rate_bps=... set."
    ),
]
Paths = Annotated[int, Option(help="Maximum number of parallel paths, from 1 to 16.")]
Complete = Annotated[
    bool,
    Option(
        "--complete",
        help="Schedule every path for up to 31 days, however long that takes to compute. Without "
        "it, the rest of a long transfer is extrapolated after about 20 s of computing.",
    ),
]

DEFAULT_CONSTELLATION = "spacex-odc"
"""The constellation of a transfer for which no constellation, catalogue or plan is given."""

OPTIMUM_METHODS = {
    "linear-program": "{share:.1%} of the optimum of {time}, which a linear program found",
    "bound": "at least {share:.1%} of the optimum: the links of the two ends need {time}",
    "extrapolated-bound": "about {share:.1%} of the optimum: at their mean rate, the links of "
    "the two ends need {time}",
}
"""The sentence that compares a transfer with the optimum, for each method of finding it."""


def transfer(
    context: click.Context,
    source: Source,
    target: Target,
    size: Size = "1PB",
    rate: Rate = None,
    paths: Paths = 16,
    complete: Complete = False,
    at: Start = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    link: LinkRules = None,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Plan a large transfer over parallel paths and future contacts.

    The command says when the transfer ends, what limits it, how close it is to the optimum, and how
    long daemons would take with their own multipath rule. Satellites may store data between
    contacts. The output folder lists every path with its times. Without --constellation, --catalog
    or --plan, the constellation is spacex-odc.

    Example: meshsim transfer London Sydney --size 1PB

    Example: meshsim transfer Paris Tokyo --size 20TB --rate 25Gbps --paths 4 --constellation oneweb
    """
    command = start_study(context)
    command.deliver(_findings(command, context.params), _show)


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from meshd.base.units import parse_bytes, parse_rate
    from meshd.host.offline import OfflineSource
    from sim.research.transfer.planner import WORK_US, open_transfer, plan_transfer

    size_bytes = parse_bytes(options["size"])
    rate_bps = None if options["rate"] is None else parse_rate(options["rate"])
    names = ("constellation", "catalog", "plan", "link")
    given: dict[str, Any] = {name: options[name] or None for name in names}
    source = OfflineSource(**given)
    if all(options[name] in (None, (), []) for name in names[:3]):
        source = replace(source, constellation=DEFAULT_CONSTELLATION)
    study = open_transfer(source, (options["source"], options["target"]), options["at"], rate_bps)
    command.record_start(study)
    work_us = math.inf if options["complete"] else WORK_US
    with working("planning the transfer") as advance:
        findings = plan_transfer(study, size_bytes, options["paths"], work_us, advance)
    return Findings({"sky": source.name}) | findings


def _show(summary: dict[str, Any]) -> None:
    from sim.research.transfer.report import format_size, format_span

    links = "as in the contact plan"
    if summary["link_policy"]:
        laser, ground = (format_gbps(summary[f"{kind}_gbps"]) for kind in ("laser", "ground"))
        links = f"lasers {laser} ({summary['link_policy']}), ground links {ground}"
    is_whole = summary["planned_share"] == 1
    takes = f"{format_span(summary['duration_s'])}, at {format_gbps(summary['mean_gbps'])}"
    schedule = f"{summary['legs']:,} legs, on up to {summary['paths_used']} paths at once"
    if summary["stored_max_bytes"]:
        schedule += f"; satellites store up to {format_size(summary['stored_max_bytes'])}"
    if not is_whole:
        schedule += (
            f". It covers the first {100 * summary['planned_share']:.3g}% of the data, and the "
            "rest is extrapolated"
        )
    optimum = summary["optimum"]
    comparison = OPTIMUM_METHODS[optimum["method"]]
    if not is_whole:
        comparison = comparison.replace("at least", "about")
    what = f"{format_size(summary['size_bytes'])} from {summary['from']} to {summary['to']}"
    print_definitions(
        [
            ("transfer", f"{what}, through {summary['sky']}"),
            ("links", links),
            ("starts", summary["starts_at"]),
            ("ends", summary["ends_at"] or "after more than a century"),
            ("takes", takes if is_whole else f"about {takes}"),
            ("limit", summary["limit"]["text"]),
            ("optimum", comparison.format(time=format_span(optimum["duration_s"]), **optimum)),
            ("schedule", schedule),
            ("daemons", _describe_daemons(summary["daemons"])),
        ]
    )


def _describe_daemons(daemons: dict[str, Any]) -> str:
    from sim.research.transfer.report import format_span

    if daemons["duration_s"] is None:
        found = "it is up too briefly" if daemons["paths"] else "none was found"
        return (
            f"would not finish: they need a path that is up from end to end, and {found} in "
            f"{format_span(daemons['sampled_s'])}"
        )
    return (
        f"about {format_span(daemons['duration_s'])} at best, on {daemons['paths']:.1f} paths with "
        f"their request window of {daemons['window_bytes'] >> 20} MiB; "
        f"{format_span(daemons['duration_without_window_s'])} if the window were unlimited"
    )
