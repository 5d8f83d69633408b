"""Builds a run's HTML report: its question, results, plots, and how to repeat it.

`report_of` turns a saved run into HTML. `run_plots` lists the plots for the report and for `meshsim
plot`, omitting those without data.
"""

from html import escape
from math import isinf, isnan, nan

from meshd.base.names import did_you_mean, some_names
from meshd.dashboard.page import page_html
from meshd.orbits.sky import format_time
from protocols.errors import NotFound
from protocols.forward import CONGESTED
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.outcomes.durations import Timing, job_timing, letter_timing
from sim.outcomes.flows import meaning_of
from sim.outcomes.load import Congestion
from sim.outcomes.metrics import METRICS, RANKS
from sim.outcomes.outcome import WHOLE_PEAK_COUNTER, JobOutcome, Outcome
from sim.outcomes.result import flow_share, measurement_table, repeat_warning, whole_share
from sim.outcomes.workflows import workflow_rows
from sim.report import html
from sim.report.contact_report import contact_plots, contacts_html
from sim.report.distribution_plots import distribution_plots
from sim.report.flow_report import flow_plots, programs_html
from sim.report.flow_scene import scene_of
from sim.report.html import Markup
from sim.report.job_plots import job_label, job_plots
from sim.report.late_plot import LATE, late_plot
from sim.report.load_plots import congestion_html, has_load, load_plots
from sim.report.map_data import MapData
from sim.report.map_plot import map_plot
from sim.report.node_timeline import node_timeline
from sim.report.overview_plot import OVERVIEW, overview_plot
from sim.report.packet_plots import packet_plots
from sim.report.plotting import Plot, TimeAxis, cap_note
from sim.report.program_timeline import program_timeline_html
from sim.report.run_folder import RunRecord, SavedRun
from sim.report.run_verdict import (
    corrections_html,
    expectations_html,
    recomputed,
    value_text,
    verdict_html,
    verdict_text,
)
from sim.report.time_plots import actions_of, mesh_plots, metric_plots, series_of
from sim.report.units import SHARE, format_number, unit_of
from sim.scenario.schema import WHOLE_MODES

JOBS_MAX = 200
"""Maximum number of rows in the report's table of jobs."""

LETTERS_MAX = 200
"""Maximum number of rows in the report's table of the letters of clients."""

TIMELINE_MAX = 500
"""Maximum number of rows in the report's table of timeline actions."""

NODES_MAX = 12
"""Maximum number of nodes that one row of the timeline table lists by name."""

LOAD_METRICS = {
    "offered_mbps": "Offered load",
    "goodput_mbps": "Goodput",
    "queued_ms_mean": "Queueing delay, mean",
}
"""The headline metrics that are shown only for a run with load, with their headings."""

KEY_METRICS = {
    "packets_delivered": "Packets delivered",
    "packets_lost": "Packets lost",
    "packets_held": "Packets held at the end",
    **LOAD_METRICS,
    "latency_ms_p50": "Latency, median",
    "excess_us_p50": "Beyond prediction, median",
    "path_changes": "Path changes",
    "letters_delivered": "Letters delivered",
    "letters_failed": "Letters failed",
    "letters_unfinished": "Letters unfinished",
    "letter_ms_p50": "Time to receipt, median",
    "requests_answered": "Requests answered",
    "requests_failed": "Requests failed",
    "requests_unfinished": "Requests unfinished",
    "request_ms_p50": "Request time, median",
    "first_token_ms_p50": "Time to first token, median",
    "jobs_completed": "Jobs completed",
    "jobs_failed": "Jobs failed",
    "jobs_unfinished": "Jobs unfinished",
    "job_s_p50": "Job time, median",
    "job_s_worst": "Job time, worst",
    "on_time": "Jobs on time",
    "client_jobs_completed": "Client jobs completed",
    "client_jobs_failed": "Client jobs failed",
    "client_jobs_unfinished": "Client jobs unfinished",
    "client_job_s_p50": "Client job time, median",
    "client_letters_delivered": "Client letters delivered",
    "client_letters_failed": "Client letters failed",
    "client_letters_unfinished": "Client letters unfinished",
    "client_letter_ms_p50": "Client time to receipt, median",
    "workflow_heft_s": "Workflow time of HEFT",
    "workflow_bound_s": "Lower bound of that time",
    "workflow_ground_mb": "Ground traffic",
    "shards_replaced": "Shards replaced",
    "shards_rerun": "Shards run again",
    "known_s": "Time until all nodes knew each other",
    "link_utilisation_worst": "Peak link utilisation",
    "programs_failed": "Programs failed",
    "ip_packets_delivered": "IP packets delivered",
    "ip_packets_dropped": "IP packets dropped",
    "late_ms_p50": "Packets left late, median",
    "late_ms_p99": "Packets left late, p99",
}
"""Headline metrics shown at the top of the report, with their headings."""

TOTALS = {
    **dict.fromkeys(("packets_delivered", "packets_lost", "packets_held"), "packets_sent"),
    **{f"letters_{end}": "letters_posted" for end in ("delivered", "failed", "unfinished")},
    **{f"requests_{end}": "requests_sent" for end in ("answered", "failed", "unfinished")},
    **{f"jobs_{end}": "jobs_submitted" for end in ("completed", "failed", "unfinished")},
    **{
        f"client_jobs_{end}": "client_jobs_submitted"
        for end in ("completed", "failed", "unfinished")
    },
    **{
        f"client_letters_{end}": "client_letters_posted"
        for end in ("delivered", "failed", "unfinished")
    },
}
"""The total that each headline count is shown against, as in "20 of 24"."""

EXCESS_PARTS = {
    "sending_us": "transmission time on all links of the path",
    "queued_us": "queueing behind other packets, in custody and in links",
    "waited_us": "waiting for a link handshake, or taking an unpredicted path",
    "excess_us": "total",
}
"""Row labels for the components of excess latency, which is measured minus predicted."""

LOSS_MEANINGS = {
    CONGESTED: "More was offered than a link carries. The packet could not have arrived in "
    "time behind the queue, or its source had filled its share of that queue.",
    "store-full": "A node had no room to take the packet into custody.",
    "expired": "The packet's lifetime ended on the way.",
    "expires-before-arrival": "Even the earliest route would have outlasted the packet's lifetime.",
    "no-route": "The source had no route to the destination.",
    "unknown-node": "The source had not heard of the destination.",
    "hop-limit": "The packet made more hops than allowed.",
    "dropped-by-rule": "The routing rule dropped the packet.",
    "source-down": "The source was not running.",
    "node-killed": "A node crashed while it had the only copy of the packet.",
    "black-hole": "A faulty node accepted the packet and dropped it.",
}
"""The explanation of each common loss code, for the report's table of lost packets."""


def report_of(run: SavedRun) -> str:
    """Return a run's report as a self-contained HTML page."""
    record = recomputed(run)
    outcome = run.outcome
    scenario = record.asked
    congestion = Congestion.of(outcome)
    lost = ((code, count, LOSS_MEANINGS.get(code, "")) for code, count in record.lost.items())
    marks = "Orange dashed lines, or ticks if there are many, mark the actions of the timeline."
    marks = html.paragraph(marks) if actions_of(outcome) else ""
    plots = [plot for plot in run_plots(outcome, run.chart) if not plot.is_blank]
    overview = [plot for plot in plots if plot.name == OVERVIEW]
    others = [plot for plot in plots if plot.name not in (OVERVIEW, LATE)]
    return html.page(
        f"{verdict_text(record)}: {record.scenario}, {record.driver}, seed {record.seed}",
        _header(record, outcome),
        verdict_html(run.record, record),
        congestion_html(congestion, record.true_metrics),
        html.question_block(scenario.question, scenario.method, scenario.expectation),
        html.figures(overview),
        html.key_figures(_key_metrics(record, is_loaded=has_load(outcome, congestion))),
        html.figures([plot for plot in plots if plot.name == LATE]),
        html.section("Program logs", program_timeline_html(run)),
        html.section("Expectations", expectations_html(record)),
        html.section("Corrected figures", corrections_html(run.record, record)),
        html.section("Measurements", html.table(*measurement_table(outcome.measured))),
        html.section("Workflows", html.table(("", "result"), workflow_rows(outcome))),
        html.section("Programs", programs_html(outcome)),
        html.section("The run", _player(run)),
        html.section("Figures", marks, html.figures(others)),
        html.section("Contacts", contacts_html(outcome, record.true_metrics)),
        html.section("Beyond prediction", _excess(run.record, record)),
        html.section("Timeline", _timeline(outcome)),
        html.section("Jobs", _jobs(outcome.jobs, outcome.finish, "jobs.csv")),
        html.section(
            "Client jobs", _jobs(outcome.client_jobs or (), outcome.finish, "client_jobs.csv")
        ),
        html.section("Client letters", _client_letters(outcome)),
        html.section("Packets lost", html.table(("code", "packets", "meaning"), lost)),
        html.section("All metrics", _metrics(record)),
        html.section("Run it again", _repeat(record)),
        f"<footer>meshsim {escape(record.versions.get('meshd', ''))}. Times are UTC.</footer>",
    )


def run_plots(outcome: Outcome, chart: MapData) -> list[Plot]:
    """Return all plots for which the run has data, in the order of the report."""
    clock = TimeAxis.of(outcome.start, outcome.finish)
    series = series_of(outcome.samples)
    if outcome.programs:
        return [*flow_plots(outcome, series, clock), *map_plot(chart, outcome)]
    return [
        *overview_plot(outcome),
        *late_plot(outcome, series, chart, clock),
        *map_plot(chart, outcome),
        *contact_plots(outcome, clock),
        *load_plots(outcome, series, clock),
        *packet_plots(outcome, clock),
        *distribution_plots(outcome),
        *mesh_plots(outcome, series, clock),
        *metric_plots(outcome, series, clock),
        *node_timeline(outcome, clock),
        *job_plots(outcome, clock),
    ]


def plot_named(plots: list[Plot], name: str) -> Plot:
    """Return the plot with the given name.

    Raises:
        NotFound: "no-figure" if there is none; the message suggests a similar name.
    """
    for plot in plots:
        if plot.name == name:
            return plot
    hint = did_you_mean(name, [plot.name for plot in plots])
    raise NotFound("no-figure", f"there is no figure {name!r} here{hint}")


def _player(run: SavedRun) -> str:
    """Return an iframe with an embedded dashboard that plays back the run."""
    if WHOLE_PEAK_COUNTER in run.outcome.counters:
        return ""  # the player needs a contact plan
    page = escape(page_html(scene_of(run).answers()))
    return f'<iframe title="The run, to play" allow="fullscreen" srcdoc="{page}"></iframe>'


def _header(record: RunRecord, outcome: Outcome) -> str:
    facts = (
        f"{record.driver} driver",
        *([] if outcome.programs else [f"mode {record.mode}{flow_share(record)}"]),
        f"seed {record.seed}",
        f"{record.nodes:,} nodes{whole_share(record)}",
        f"{_seconds(outcome.finish - outcome.start)} s of mission time",
        f"from {_utc(outcome.start)} UTC",
    )
    return (
        f"<header><h1>{escape(record.scenario)}</h1>"
        f'<p class="facts">{escape(" · ".join(facts))}</p></header>'
    )


def _key_metrics(record: RunRecord, *, is_loaded: bool) -> list[tuple[str, str, str]]:
    """Return the heading, true value and unit of each headline metric that the run has."""
    rows: list[tuple[str, str, str]] = []
    metrics = record.true_metrics
    for name, heading in KEY_METRICS.items():
        value = metrics.get(name, nan)
        unit = unit_of(name)
        if name in TOTALS:
            total = metrics.get(TOTALS[name], 0)
            unit = f"of {format_number(total)}"
            value = value if total else nan
        elif unit == SHARE:
            value = 100 * value
            unit = "%"
        if not isnan(value) and (is_loaded or name not in LOAD_METRICS):
            rows.append((heading, value_text(record, name, value), "" if isinf(value) else unit))
    return rows


def _excess(stored: RunRecord, record: RunRecord) -> str:
    """Return an HTML table of the components of excess latency, or "" if not measured."""
    metrics = record.true_metrics
    if isnan(metrics.get("waited_us_p50", nan)):
        return ""
    rows = []
    for time, part in EXCESS_PARTS.items():
        names = (f"{time}_{rank}" for rank in RANKS)
        rows.append((part, *(value_text(record, name, metrics[name]) for name in names)))
    note = ""
    if "packets_congested" not in stored.metrics:
        note = (
            "The release that made this run measured queueing only in links. It counted a wait "
            "for a send window among the handshakes, so repeat the run if it had much load."
        )
    elif metrics["packets_congested"]:
        note = (
            "A packet that was lost to congestion counts as queueing for ever, and is left out of "
            "the transmission times and the other waits."
        )
    return (note and html.paragraph(note)) + html.table(("µs", *RANKS), rows)


def _timeline(outcome: Outcome) -> str:
    rows = []
    actions = actions_of(outcome)
    for event in actions[:TIMELINE_MAX]:
        nodes = some_names(event.nodes, NODES_MAX)
        rows.append(
            (_time(event.at), f"+{_seconds(event.at - outcome.start)} s", event.what, nodes)
        )
    table = html.table(("UTC", "after the start", "action", "nodes"), rows)
    return _capped(cap_note(TIMELINE_MAX, len(actions), "actions"), "result.json") + table


def _jobs(jobs: tuple[JobOutcome, ...], finish: Instant, file: str) -> str:
    rows = [_job(job, finish) for job in jobs[:JOBS_MAX]]
    header = ("job", "submitted, UTC", "at", "status", "took, s", "shards delivered", "replaced")
    note = cap_note(JOBS_MAX, len(jobs), "jobs")
    return _capped(note, file) + html.table((*header, "why late"), rows)


def _client_letters(outcome: Outcome) -> str:
    letters = outcome.client_letters or ()
    rows = []
    for each in letters[:LETTERS_MAX]:
        took = _took(letter_timing(each, outcome.finish), MILLISECOND)
        ends = (each.source, each.destination)
        rows.append((_time(each.posted_at), *ends, each.stream, each.state, took))
    header = ("posted, UTC", "from", "to", "stream", "state", "time to receipt, ms")
    note = cap_note(LETTERS_MAX, len(letters), "letters")
    return _capped(note, "client_letters.csv") + html.table(header, rows)


def _took(timing: Timing, unit_ns: Duration) -> html.Number:
    at_least = "≥ " if timing.ending == "unfinished" else ""
    return html.Number(at_least + format_number(timing.time_ns / unit_ns))


def _capped(note: str, file: str) -> str:
    """Return a paragraph with the note on a shortened table, or "" if the note is empty."""
    return note and html.paragraph(f"{note} All are in {file}.")


def _job(job: JobOutcome, finish: Instant) -> tuple[str | float, ...]:
    timing = job_timing(job, finish)
    status = f"{job.status}, {job.code}" if job.code else job.status
    if timing.ending == "failed" and job.ended_at is not None:
        status += f", after {format_number((job.ended_at - job.submitted_at) / SECOND)} s"
    return (
        job_label(job),
        _time(job.submitted_at),
        job.node,
        status,
        _took(timing, SECOND),
        f"{job.delivered} of {job.size}",
        float(job.replaced),
        job.late_cause,
    )


def _metrics(record: RunRecord) -> str:
    header = ("metric", "value", "unit", "meaning")
    rows = []
    counters = []
    for name, value in record.metrics.items():
        row = (html.code(name), value_text(record, name, value), unit_of(name))
        if name in record.replaced:
            true = format_number(record.replaced[name])
            rows.append((*row, f"the script's own value, in place of the built-in {true}"))
        elif record.driver == "emulator" and meaning_of(name):
            rows.append((*row, meaning_of(name)))
        elif name in METRICS:
            rows.append((*row, METRICS[name][0]))
        else:
            counters.append(row)
    table = html.table(header[:3], counters)
    more = f"<details><summary>Counters and notes</summary>{table}</details>" if table else ""
    return html.table(header, rows) + more


def _repeat(record: RunRecord) -> str:
    versions = ", ".join(f"{name} {number}" for name, number in record.versions.items())
    same = (
        "The same seed gives the same trace, byte for byte."
        if record.trace_hash
        else "Under this driver, timings depend on the machine, but outcomes should not."
    )
    if record.driver == "emulator":
        same = (
            "The programs run in real time, so their results vary from run to run. Their output "
            "is in programs/, their exit codes in programs.csv, and the paths in paths.csv."
        )
    rows = [("versions", versions), ("scenario digest", record.digest)]
    hashed = "trace hash" if record.mode in WHOLE_MODES else "hash of the packet outcomes"
    rows += [(hashed, record.trace_hash)] if record.trace_hash else []
    rows += [("wall time", f"{record.wall_seconds:.1f} s")]
    files = (
        "This folder also contains result.json (all metrics), tidy tables of samples, packets, "
        "letters, requests and jobs (CSV), map.json, and outcome.msgpack.gz, from which "
        "`meshsim plot` regenerates this report."
    )
    how = f"<pre>{escape(record.command)}</pre>{html.paragraph(same)}"
    if warning := repeat_warning(record):
        how = html.paragraph(warning)
    if record.failed_tests:
        how = f"<pre>{escape(record.failed_tests[0].command)}</pre>"
    return how + html.table(("", ""), rows) + html.paragraph(files)


def _seconds(duration_ns: Duration) -> str:
    """Format a duration in seconds without rounding it."""
    return f"{duration_ns // SECOND:,}.{duration_ns % SECOND:09}".rstrip("0").rstrip(".")


def _utc(at: Instant) -> str:
    """Format an instant as a UTC date and time, with milliseconds only if they are not zero."""
    return format_time(at)[:-1].replace("T", " ").removesuffix(".000")


def _time(at: Instant) -> Markup:
    return Markup(f'<time datetime="{format_time(at)}">{_utc(at)}</time>')
