"""`meshsim plot`: regenerates the report of a run or sweep, or writes one plot to a file."""

from contextlib import nullcontext
from pathlib import Path
from typing import Annotated

from meshd.base.options import Argument, Option
from meshd.cli.out_option import is_stdout, printed_file
from meshd.host.adapters.output_file import output_file
from meshd.host.adapters.terminal import print_line, working
from sim.cli.output import EXIT_USAGE, fail, print_warnings
from sim.report.run_folder import REPORT_FILE, read_run
from sim.sweep.folder import PLAN
from sim.sweep.runner import sum_up
from sim.sweep.summary import read_sweep, require_runs


def plot(
    folder: Annotated[Path, Argument(help="Folder written by `meshsim run` or `meshsim sweep`.")],
    figure: Annotated[
        str,
        Option(
            help="Export only this plot, such as latency or map; for a sweep, give a metric's "
            "name. Default: write the whole report."
        ),
    ] = "",
    out: Annotated[
        str | None,
        Option(
            "--out",
            "-o",
            help="File to write: .html for the report; .svg, .png or .pdf for a plot. Give "
            "- for stdout, which gets HTML or SVG. Default: "
            "report.html in the folder, or FIGURE.svg in the current directory.",
        ),
    ] = None,
) -> None:
    """Regenerate a run's or sweep's report, or export one plot.

    When a sweep's report is regenerated in place, sweep.csv and summary.json are also rebuilt from
    all runs that are now in its folder.

    Exit status: 0 on success; 2 if the folder has no results.

    Example: meshsim plot runs/quickstart-heap-1 --figure latency --out latency.png
    """
    named = None if out is None else Path(out)
    suffix = ".svg" if figure else ".html"
    with printed_file(suffix) if is_stdout(out) else nullcontext(named) as path:
        try:
            with working("drawing"):
                written = _draw(folder, figure, path)
        except OSError as error:
            fail(f"cannot write {path or error.filename or folder}: {error.strerror}", EXIT_USAGE)
    if not is_stdout(out):
        print_line(written)


def _draw(folder: Path, figure: str, out: Path | None) -> Path:
    """Write the report or a figure, and return its path."""
    # matplotlib takes a second to import, so other commands should not pay for it.
    from sim.report.plotting import save_plot
    from sim.report.program_timeline import program_plots
    from sim.report.run_report import plot_named, report_of, run_plots
    from sim.sweep.report import sweep_plots, sweep_report_of

    if (folder / PLAN).is_file():
        sweep = require_runs(read_sweep(folder), folder)
        print_warnings(sweep.warnings)
        if figure:
            return save_plot(plot_named(sweep_plots(sweep), figure), out)
        if out is None:
            (folder / REPORT_FILE).unlink(missing_ok=True)
            sum_up(folder)
            return folder / REPORT_FILE
        page = sweep_report_of(sweep)
    else:
        run = read_run(folder)
        if figure:
            plots = [*program_plots(run), *run_plots(run.outcome, run.chart)]
            return save_plot(plot_named(plots, figure), out)
        page = report_of(run)
    path = out or folder / REPORT_FILE
    with output_file(path) as file:
        file.write(page.encode())
    return path
