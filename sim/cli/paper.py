"""The commands that support writing a paper.

`meshsim figure` draws publication figures, `meshsim reproduce` recomputes the figures of a
published paper, and `meshsim field` compares meshd with other simulators.
"""

import re
import warnings
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Literal

import click

from meshd.base.options import Argument, Option
from meshd.cli.out_option import is_stdout, printed_file
from meshd.cli.output import Json, print_table
from meshd.host.adapters.terminal import print_line, print_status, working
from protocols.errors import InputError
from sim import results
from sim.cli.options import NoOut
from sim.cli.output import EXIT_UNMET, fail, print_warnings
from sim.cli.studies import Out, format_value, start_study

Folders = Annotated[list[Path], Argument(help="Result folders of runs, sweeps or studies.")]
FigureFiles = Annotated[
    list[str],
    Option(
        "--out",
        "-o",
        help="File to write the figure to: .pdf, .svg or .png, or - for stdout as SVG. Repeatable.",
    ),
]
CdfColumn = Annotated[
    str | None,
    Option(
        help="Plot the CDF of this table column or sampled metric, such as letter_ms, request_ms "
        "or job_s. Default: latency_ms, unless --metric is given."
    ),
]
Metric = Annotated[
    str | None,
    Option(
        help="Plot the median of this metric over the seeds, against a key that the sweep varied "
        "with --set."
    ),
]
By = Annotated[
    str | None,
    Option(
        help="Column whose values each get their own CDF (default: one curve per setting). With "
        "--metric, the swept key for the x axis (default: the first key)."
    ),
]
After = Annotated[
    float,
    Option(help="Warm-up time to exclude from a CDF, in seconds from the start of each run."),
]
Width = Annotated[
    float,
    Option(
        min=1.5,
        max=20,
        help="Width of the figure in inches. The default fits one column; 7 spans a two-column "
        "page.",
    ),
]
XLabel = Annotated[str | None, Option(help="Label of the x axis, as plain text.")]
YLabel = Annotated[str | None, Option(help="Label of the y axis, as plain text.")]
Title = Annotated[str | None, Option(help="Title above the figure, as plain text.")]
SeriesLabels = Annotated[
    list[str] | None,
    Option(
        "--label",
        help="New name for a series in the legend, as OLD=NEW, such as "
        "'link.loss = 0.2=heavy loss'. Repeatable.",
    ),
]


def figure(
    folders: Folders,
    out: FigureFiles,
    cdf: CdfColumn = None,
    metric: Metric = None,
    by: By = None,
    after: After = 0.0,
    width: Width = results.COLUMN_IN,
    xlabel: XLabel = None,
    ylabel: YLabel = None,
    title: Title = None,
    label: SeriesLabels = None,
) -> None:
    """Draw a publication-ready figure from saved results.

    The figure is either a CDF (--cdf, the default) or a metric plotted against a swept key
    (--metric). It is one column wide and embeds its fonts. From 6 seeds on, it shows 95 %
    confidence intervals. It counts the items and the runs that failed or did not finish.

    Example: meshsim figure runs/outage-heap-sweep --cdf latency_ms --out latency.pdf

    Example: meshsim figure runs/outage-heap-sweep --metric packets_lost --out lost.svg
    """
    if cdf and metric:
        raise InputError("bad-options", "give --cdf or --metric, not both")
    if metric and after:
        print_warnings(["--after has no effect without --cdf: a metric covers its whole run"])
    series = _series_names(label or ())
    with warnings.catch_warnings(record=True) as caught:
        loaded = results.load(*folders)
    print_warnings(str(each.message) for each in caught)
    with working("drawing"):
        if metric:
            drawn = loaded.sweep(metric, x=by)
        else:
            drawn = loaded.cdf(cdf or "latency_ms", by=by, after_s=after)
        drawn = drawn.labelled(xlabel=xlabel, ylabel=ylabel, title=title, series=series)
        drawn = replace(drawn, width_in=width)
        files = [Path(each) for each in out if not is_stdout(each)]
        if len(files) < len(out):
            with printed_file(".svg") as path:
                drawn.save(*files, path)
        else:
            drawn.save(*files)
            print_line(*files)


def _series_names(options: Iterable[str]) -> dict[str, str]:
    """Parse the values of `--label`. An equals sign between two spaces is part of a name."""
    names = {}
    for option in options:
        old, *new = re.split(r"(?<! )=|=(?! )", option, maxsplit=1)
        if not new or old in names:
            advice = "give each series once, as OLD=NEW without spaces around that ="
            raise InputError("bad-options", f"--label {option!r}: {advice}")
        names[old] = new[0]
    return names


# --- meshsim reproduce ----------------------------------------------------------------------------


def reproduce(
    context: click.Context,
    paper: Annotated[
        Literal["hypatia-2020"],
        Argument(
            help="Paper to reproduce. hypatia-2020 is the Hypatia paper (Kassing et al., IMC 2020)."
        ),
    ],
    honest: Annotated[
        bool,
        Option(
            "--honest",
            help="Enforce the minimum elevation that the paper states for ground links, instead "
            "of Hypatia's own rule, which admits lower satellites.",
        ),
    ] = False,
    out: Out = None,
    json: Json = False,
) -> None:
    """Reproduce the figures of a published paper.

    The published value is printed beside ours wherever a source gives it. The command also lists
    the figures that it does not reproduce, and why.

    Example: meshsim reproduce hypatia-2020 --out hypatia
    """
    from sim.research import hypatia_2020

    command = start_study(context)
    with working("following 4,950 pairs over three shells") as advance:
        findings = hypatia_2020.reproduce("honest" if honest else "hypatia", advance=advance)
    command.deliver(findings, _show_paper)


def _show_paper(summary: dict[str, Any]) -> None:
    from sim.research.hypatia_2020 import DISTRIBUTIONS

    medians = summary["medians"]
    published = summary["published"]
    rows = [
        (number, label.replace("−", "-"), *(f"{each[column]:.2f}" for each in medians.values()))
        for number, (column, label) in DISTRIBUTIONS.items()
    ]
    print_table(("FIGURE", "MEDIAN OF ALL PAIRS", *map(str.upper, medians)), rows, "")
    print_line("None of our sources gives the paper's values of these medians.", "")
    shares = ", ".join(f"{share:.1%}" for share in summary["below_twice_geodesic"].values())
    bound = f"published: over {published['below_twice_geodesic_min']:.0%} for each shell"
    print_line(f"Pairs whose max. RTT is below twice the geodesic RTT: {shares} ({bound})", "")
    paris = {
        f"Paris to Moscow, {route.lower()}": ends for route, ends in summary["paris_moscow"].items()
    }
    ranges = {**summary["rtt"], **paris}
    pairs = []
    for pair, (least, most) in ranges.items():
        known = published["rtt"].get(pair)
        theirs = ("{} to {} ms".format(*known["ms"]), known["source"]) if known else ("-", "none")
        pairs.append((pair, f"{least:.1f} to {most:.1f} ms", *theirs))
    print_table(("RTT", "MESHD", "PUBLISHED", "SOURCE"), pairs, "")
    print_line("", f"Made: figures {', '.join(summary['figures'])}.", "Left out:")
    print_line(*(f"- {numbers}: {why}" for numbers, why in summary["left_out"].items()))


# --- meshsim field --------------------------------------------------------------------------------


def field(
    context: click.Context,
    python: Annotated[
        list[str] | None,
        Option(
            help="Python interpreter in which a simulator is installed, as NAME=PATH, such as "
            "dsns=venv/bin/python. Repeatable. Default: the interpreter that runs meshsim."
        ),
    ] = None,
    instants: Annotated[
        int,
        Option(
            min=1,
            max=100,
            help="Number of time steps, one second apart, that each simulator computes.",
        ),
    ] = 3,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Compare speed and results with Hypatia, LEOPath and dsns.

    Each simulator, and meshd, computes the shortest paths between all pairs of Hypatia's 100 cities
    over its Starlink shell. Simulators that are not installed are listed and skipped.

    Exit status: 0 if every installed simulator answered; 1 if one of them failed.

    Example: meshsim field --python hypatia=peers/bin/python --python dsns=peers/bin/python
    """
    from sim.research.field import compare_field

    pythons = {name: path for name, _, path in (each.partition("=") for each in python or ())}
    command = start_study(context)
    with working("asking each simulator") as advance:
        findings = compare_field(pythons, instants, advance)
    command.deliver(findings, _show_field)
    if failed := [n for n, why in findings.summary["missing"].items() if why.startswith("failed")]:
        fail(f"no answer from {', '.join(failed)}", EXIT_UNMET)


def _show_field(summary: dict[str, Any]) -> None:
    answers = summary["simulators"]
    rows = [
        (
            f"{row['simulator']} {row['version']}",
            format_value(row["start_s"], "s"),
            format_value(1e3 * row["instant_s"], "ms"),
            format_value(row["instant_s"] / answers[0]["instant_s"], digits=0),
            f"{row['same_share']:.1%}",
            format_value(row["rtt_mean_ms"], "ms", 3),
        )
        for row in answers
    ]
    print_line(summary["question"], "")
    head = ("SIMULATOR", "START", "AN INSTANT", "RATIO", "SAME AS MESHD", "MEAN ROUND TRIP")
    print_table(head, rows, "no simulator returned a result")
    print_line("", *(f"{row['simulator']} {row['remark']}." for row in answers))
    print_status(*(f"{name}: {why}" for name, why in summary["missing"].items()))
