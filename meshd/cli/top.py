"""The `meshd top` command, a live full-screen view of nodes, links, jobs and programs."""

import shutil
import sys
import textwrap
from contextlib import suppress
from typing import Annotated, Any

from meshd.base.options import Option
from meshd.cli.gpu_words import gpu_column, own_gpus
from meshd.cli.output import (
    TABLE_COLUMNS,
    Columns,
    Home,
    Json,
    format_bytes,
    format_ms,
    format_state,
    seconds_between,
    table_lines,
    tabulate,
)
from meshd.cli.problems import format_age, problem_codes
from meshd.cli.resident_metrics import format_metrics
from meshd.cli.resident_report import present_state
from meshd.client.connection import Client
from meshd.host.adapters.terminal import full_screen, print_json, print_line
from protocols.errors import MeshError
from protocols.resident import ResidentState

PARTS = ("status", "nodes", "peers", "jobs", "residents")
"""API resources under `/v1/` that are fetched for each refresh of the screen."""


def top(
    interval: Annotated[
        float,
        Option(
            "--interval",
            parser=seconds_between(0.1, 3_600),
            metavar="DURATION",
            help="Time between screen refreshes, such as 500ms, or a number of seconds.",
        ),
    ] = 2.0,
    once: Annotated[
        bool,
        Option(
            "--once",
            help="Print one snapshot and exit, as happens when the output is not a terminal.",
        ),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Show a live view of nodes, links, jobs and resident programs with their metrics.

    Failing, drained and busy nodes, missing links, running jobs and failing programs are listed
    first. Press q or Ctrl-C to quit.

    Example: meshd top
    """
    client = Client(home)

    def snapshot() -> dict[str, Any]:
        return {part: client.get(f"/v1/{part}") for part in PARTS}

    now = before = snapshot()
    if json:
        print_json(now)
    elif once or not (sys.stdout.isatty() and sys.stdin.isatty()):
        print_line(*screen(now, before, sys.maxsize))
    else:
        with suppress(KeyboardInterrupt), full_screen() as show:
            lines = _fitted_screen(now, before)
            while show(lines, interval) != "q":
                try:
                    before = now
                    now = snapshot()
                    lines = _fitted_screen(now, before)
                except MeshError as error:  # The daemon may be restarting.
                    lines = [f"meshd: {error.message}", "retrying; press q to quit"]


def _fitted_screen(now: dict[str, Any], before: dict[str, Any]) -> list[str]:
    size = shutil.get_terminal_size()
    return screen(now, before, size.lines, size.columns)


def screen(
    now: dict[str, Any], before: dict[str, Any], height: int, width: int = sys.maxsize
) -> list[str]:
    """Return the lines of one screen, shortening the longest table until everything fits.

    Args:
        now: The current API responses, keyed by the names in `PARTS`.
        before: The previous responses, from which traffic rates are computed.
        height: The number of lines available.
        width: The number of columns available, which limits the metrics that are shown. Warnings
            wrap at this width or at `TABLE_COLUMNS`, whichever is smaller.
    """
    status = now["status"]
    members = ", ".join(
        f"{count} {state}" for state, count in status["membership"].items() if count
    )
    if drained := status.get("drained_nodes"):
        members += f" ({len(drained)} drained)"
    name = status["name"] + (" (drained)" if status.get("drained") else "")
    lines = [f"{name}  {status['mission_time'][:19]}Z  nodes: {members}"]
    lines += [f"{label}  {text}" for label, text in own_gpus(status)]
    for problem in status.get("problems", ())[:2]:
        lines += textwrap.wrap(
            f"warning: {problem['message']}",
            min(width, TABLE_COLUMNS),
            subsequent_indent="  ",
            break_on_hyphens=False,
        )
    tables = [_nodes(now["nodes"]), _links(now, before), _jobs(now["jobs"])]
    if now["residents"]:
        tables.append(_residents(now["residents"], width))
    room = [min(len(table), height) for table in tables]
    while len(lines) + len(tables) + sum(room) > height and max(room) > 3:
        room[room.index(max(room))] -= 1
    for table, count in zip(tables, room, strict=True):
        cut = [*table[: count - 1], f"and {len(table) - count + 1} more"]
        lines += ["", *(cut if count < len(table) else table)]
    return lines


def _nodes(nodes: list[dict[str, Any]]) -> list[str]:
    """Return the table of nodes, without the outdated load of those that do not answer."""

    def urgency(node: dict[str, Any]) -> tuple[bool, bool, bool, int]:
        busy = (node["running"] or 0) + (node["queued"] or 0)
        is_heard = node["state"] not in ("suspect", "gone")
        return is_heard, not node.get("problems"), not node.get("drained"), -busy

    columns: Columns = {
        "NODE": "name",
        "STATE": format_state,
        "DELAY": lambda node: format_ms(node["delay_ms"]),
        "BUSY": lambda node: f"{node['running']}/{node['slots']}" if node["slots"] else None,
        **gpu_column(nodes),
        "QUEUED": "queued",
        "ID": "node",
    }
    if any(node.get("problems") for node in nodes):
        columns = {**columns, "PROBLEMS": problem_codes}
    no_load = dict.fromkeys(("slots", "running", "queued"))
    rows = [node if node["state"] in ("alive", "dark") else node | no_load for node in nodes]
    return table_lines(*tabulate(sorted(rows, key=urgency), columns))


def _links(now: dict[str, Any], before: dict[str, Any]) -> list[str]:
    seconds = now["status"]["uptime_s"] - before["status"]["uptime_s"]
    earlier = {(link["node"], link["since"]): link for link in before["peers"]}

    def traffic(link: dict[str, Any], counter: str) -> str:
        last = earlier.get((link["node"], link["since"]))
        total = format_bytes(link[counter])
        if last is None or seconds <= 0:
            return total
        return f"{total}, {format_bytes(round((link[counter] - last[counter]) / seconds))}/s"

    rows: list[tuple[object, ...]] = [
        (name, "missing", None, None, None) for name in now["status"]["links_missing"]
    ]
    for link in now["peers"]:
        delay = format_ms(link["measured_delay_ms"] or link["delay_ms"])
        rows.append(
            (
                link["name"],
                link["kind"],
                delay,
                traffic(link, "sent_bytes"),
                traffic(link, "received_bytes"),
            )
        )
    return table_lines(("LINK TO", "KIND", "DELAY", "SENT", "RECEIVED"), rows)


def _jobs(jobs: list[dict[str, Any]]) -> list[str]:
    columns: Columns = {
        "JOB": "job",
        "NAME": "name",
        "STATUS": "status",
        "DONE": lambda job: f"{job['counts']['delivered']}/{job['shards']}",
        "NODES": "holders",
    }
    running_first = sorted(jobs, key=lambda job: job["status"] != "running")
    return table_lines(*tabulate(running_first, columns))


def _residents(programs: list[dict[str, Any]], width: int) -> list[str]:
    """Return the table with a row for each node of each resident program."""

    def urgency(row: dict[str, Any]) -> tuple[bool, bool]:
        if row.get("left_out"):
            return True, True
        state = ResidentState.parse(row["code"] or row["state"])
        return not (state.is_failing or state == ResidentState.OTHER), state.is_stopped

    columns: Columns = {
        "PROGRAM": "program",
        "NODE": "node_name",
        "STATE": present_state,
        "VERSION": "version",
        "REPORTED": lambda row: None if row["age_s"] is None else f"{format_age(row['age_s'])} ago",
    }
    rows = [node | {"program": each["name"]} for each in programs for node in each["nodes"]]
    rows.sort(key=urgency)
    lines = table_lines(*tabulate(rows, columns))
    indent = max(map(len, lines)) + 2
    metrics = [_fit(format_metrics(row.get("metrics", {})), width - indent) for row in rows]
    cells = ["METRICS", *metrics]
    return [line.ljust(indent) + cell for line, cell in zip(lines, cells, strict=True)]


def _fit(words: list[str], width: int) -> str:
    """Join as many words as fit, and count the rest. A number that is cut off would be wrong."""
    text = " ".join(words) or "-"
    shown = len(words)
    while shown and len(text) > width:
        shown -= 1
        text = " ".join([*words[:shown], f"+{len(words) - shown} more"])
    return text
