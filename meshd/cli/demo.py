"""The `meshd demo` command, which `make run` starts, and the `meshd example` commands.

The demos themselves are in `meshd/demo`. This module prints and checks their results.
"""

from __future__ import annotations

import io
import shlex
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.cli.dashboard import open_browser
from meshd.cli.output import (
    FAILED,
    INTERRUPTED,
    OK,
    Home,
    Json,
    format_bytes,
    format_duration,
    format_energy,
    print_table,
)
from meshd.host.adapters.terminal import print_json, print_line, print_status
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.client import Mesh
    from meshd.daemon.api.schema import DashboardAnswer
    from meshd.demo.constellation import Demo, DemoFacts
    from meshd.demo.measurements import PlaceFacts

MILLION = "spacex-odc"
"""The constellation of the demo that runs daemons only along one path."""

Keep = Annotated[bool, Option("--keep", help="Keep the mesh running after the demo, until Ctrl-C.")]
Open = Annotated[bool, Option("--open", help="Open the dashboard in a browser. Implies --keep.")]
AllowCommand = Annotated[
    bool,
    Option(
        "--allow-command",
        help="Let jobs run commands on the satellites, as your user. Implies --keep.",
    ),
]
Homes = Annotated[
    Path | None,
    Option(
        "--homes",
        help="Folder in which to create the home folders of the daemons. Default: a new folder.",
    ),
]
Record = Annotated[
    Path | None,
    Option("--record", help="Record each daemon's events in this folder, for `meshsim replay`."),
]
Region = Annotated[
    str,
    Option(
        "--region",
        help="Run the service demo instead: a service stays over this city for one minute.",
    ),
]
Serve = Annotated[
    str,
    Option(
        "--serve",
        help="Run the model serving demo instead: satellites over this city classify a stream of "
        "images.",
    ),
]
Chat = Annotated[
    str,
    Option(
        "--chat",
        help="Run the chat demo instead: this language model (a folder or a Hugging Face name) "
        "is split across three satellites.",
    ),
]
Train = Annotated[
    bool,
    Option(
        "--train",
        help="Run the training demo instead: 16 satellites train a model together, and one of "
        "them is killed.",
    ),
]


Constellation = Annotated[
    str,
    Option(
        "--constellation",
        help="Constellation of the demo: iridium, or spacex-odc for a million satellites with "
        "daemons along one path. Default: iridium.",
    ),
]


def demo(
    constellation: Constellation = "iridium",
    json: Json = False,
    keep: Keep = False,
    open_: Open = False,
    allow_command: AllowCommand = False,
    homes: Homes = None,
    record: Record = None,
    region: Region = "",
    serve: Serve = "",
    chat: Chat = "",
    train: Train = False,
) -> None:
    """Run a demo mesh of 72 daemons on this machine.

    The demo starts 66 satellites in Iridium-like orbits and six ground stations, submits a job, and
    kills a satellite while the job runs. It takes about 15 seconds. With --constellation
    spacex-odc, daemons run only along the path from London to Sydney through a million satellites.

    Other demos are available. With --region, a service moves from satellite to satellite for one
    minute, with time running 60 times as fast. With --serve, a served model does the same. With
    --chat or --train, a satellite is killed while a model generates a response or is trained.

    Example: meshd demo --json | jq .route
    """
    is_other_demo = bool(region or serve or chat or train)
    _check_main_options(constellation, allow_command, is_other_demo)
    if open_ and region:
        raise InputError("usage", "--open cannot be combined with --region")
    options = (serve, chat, train, region, keep, open_, homes, record)
    if (serve or chat or train) and sum(map(bool, options)) > 1:
        message = "--serve, --chat and --train cannot be combined with any option but --json"
        raise InputError("usage", message)
    keep = keep or open_ or allow_command
    report = partial(_print_progress, time.monotonic())
    try:
        _prepare_kernels(constellation, report, needs_all=keep or is_other_demo)
        if region:
            code = _run_region(region, report, json)
        elif train:
            code = _run_training(report, json)
        elif serve or chat:
            code = _run_model(serve, chat, report, json)
        else:
            show = _new_demo(report, keep, open_, homes)
            show = replace(show, allow_command=allow_command, record=record)
            code = _run_constellation(constellation, show, json)
    except KeyboardInterrupt:
        code = 0 if keep else INTERRUPTED
    raise click.exceptions.Exit(code)


def _print_progress(started: float, line: str) -> None:
    print_status(f"{time.monotonic() - started:6.1f} s  {line}")


def _check_main_options(constellation: str, allow_command: bool, is_other_demo: bool) -> None:
    """Refuse a constellation without a demo, and options that only the main demo has."""
    if allow_command and is_other_demo:
        raise InputError("usage", "--allow-command applies only to the demo of 72 daemons")
    if constellation not in ("iridium", MILLION):
        message = (
            f"the demo runs on iridium or {MILLION}, not on {constellation!r}; for a daemon in "
            "another constellation, use meshd up --constellation"
        )
        raise InputError("usage", message)
    if constellation == MILLION and is_other_demo:
        message = "--region, --serve, --chat and --train cannot be combined with --constellation"
        raise InputError("usage", f"{message} {MILLION}")


def _prepare_kernels(constellation: str, report: Callable[[str], None], *, needs_all: bool) -> None:
    """Compile and load the routing kernels before the mission clock starts.

    All daemons of the demo share one event loop, which compiling would otherwise block. Unless
    `needs_all` is set, the main demo interprets its kernels instead of waiting for the compiler.
    """
    report("loading the router and libp2p")
    from meshd.host.adapters import compiler
    from meshd.queries.warm_up import load_compiled

    if constellation == MILLION:
        compiler.compile_lattice_kernels(report)
    elif needs_all:
        compiler.compile_kernels(report)
        load_compiled()
    else:
        compiler.compile_demo_kernels(report)


def _run_constellation(constellation: str, show: Demo, json: bool) -> int:
    """Run the demo of a route, a job and a kill, print its results, and return the exit code."""
    from meshd.cli import demo_million
    from meshd.demo.constellation import run_demo
    from meshd.demo.interrupt import run_interruptibly
    from meshd.demo.million import MillionFacts, run_million_demo

    failures: list[str] = []

    def print_facts(facts: DemoFacts | MillionFacts) -> None:
        if isinstance(facts, MillionFacts):
            failures.extend(demo_million.broken_promises(facts))
            text = demo_million.summary(facts)
        else:
            failures.extend(broken_promises(facts))
            text = summary(facts)
        if json:
            print_json(facts)
        else:
            print_line(*text.split("\n"))
            sys.stdout.flush()
        if show.keep:
            _print_next_steps(show, "Sydney" if constellation == MILLION else "Tokyo")

    if constellation == MILLION:
        run_interruptibly(run_million_demo, show, constellation, print_facts)
    else:
        run_interruptibly(run_demo, show, print_facts)
    for failure in failures:
        print_status(f"meshd: {failure}")
    return FAILED if failures else OK


def _new_demo(report: Callable[[str], None], keep: bool, open_: bool, homes: Path | None) -> Demo:
    from meshd.demo.constellation import Demo

    def open_page(page: DashboardAnswer) -> None:
        report(f"the dashboard is at {page.address}")
        open_browser(page)

    show = Demo(report, keep, on_page=open_page if open_ else None)
    if homes is not None:
        show.folder = homes.absolute()
    return show


def _print_next_steps(show: Demo, city: str) -> None:
    print_status(
        "",
        "The mesh is running; Ctrl-C ends it. In another terminal:",
        f"  export MESHD_HOME={shlex.quote(str(show.folder / 'London'))}",
        "  meshd dashboard",
        "  meshd status",
        f"  meshd ping {city}",
        f"  meshd route London {city}",
        "  meshd nodes",
        "  meshd job run --shards 8 -- echo hello"
        if show.allow_command
        else "To run commands as jobs, start the demo with --allow-command.",
    )


def _run_model(city: str, model: str, report: Callable[[str], None], json: bool) -> int:
    """Run the `--serve` demo if `city` is set, or else the `--chat` demo; return the exit code."""
    from meshd.cli.demo_models import show_chat, show_stream

    failures = show_stream(city, report, json) if city else show_chat(model, report, json)
    print_status(*(f"meshd: {failure}" for failure in failures))
    return FAILED if failures else OK


def _run_training(report: Callable[[str], None], json: bool) -> int:
    from meshd.cli.demo_training import show_training

    show_training(report, json)
    return OK


def _run_region(city: str, report: Callable[[str], None], json: bool) -> int:
    from meshd.demo.interrupt import run_interruptibly
    from meshd.demo.region import region_demo

    facts = run_interruptibly(region_demo, city, report)
    if json:
        print_json(facts)
        return OK
    longest_ms = max(facts.gaps_ms)
    print_line(
        "",
        f"  service      {facts.turns} turns over {facts.place}; its count is {facts.state}",
        f"  satellites   {' > '.join(facts.satellites)}",
        f"  hand-overs   {len(facts.gaps_ms)}, the longest {longest_ms / 1e3:.1f} s of mission "
        f"time ({longest_ms / facts.speed:.0f} ms here)",
    )
    return OK


def broken_promises(facts: DemoFacts) -> list[str]:
    """Return a message for each of the demo's checks that this run failed."""
    promises = {
        "a round trip was faster than light allows": facts.route.never_less_than_predicted,
        "not every shard was delivered": facts.job.completed == facts.job.shards,
        "the predictions differ from a local run": facts.job.matches_local,
        "no satellite that held a shard could be killed": bool(facts.job.killed),
    }
    return [failure for failure, kept in promises.items() if not kept]


def summary(facts: DemoFacts) -> str:
    """Format the results of the demo as a text table."""
    route = facts.route
    job = facts.job
    energy = job.cost.energy_j
    return "\n".join(
        (
            "",
            f"  daemons      {facts.daemons} started, {facts.daemons_alive} alive at the end",
            f"  links        {facts.links.up} of {facts.links.planned} planned, "
            f"up in {facts.links.seconds:.1f} s",
            f"  route        London > Sydney, {route.hops} hops, until {route.valid_until}",
            f"  round trip   {route.predicted_rtt_ms:.3f} ms predicted, "
            f"{route.measured_rtt_ms:.3f} ms measured (light time emulated)",
            f"  job          {job.completed} of {job.shards} shards in {job.seconds:.1f} s; "
            f"{job.killed} killed, {job.replaced} reassigned",
            f"  result       {job.accuracy:.2%} of {job.held_out} held-out digits read correctly; "
            f"{'same as' if job.matches_local else 'NOT as'} a local run",
            *_placement(job.placed),
            f"  receipts     {job.cost.receipts}, signed by {job.cost.nodes} nodes: "
            f"{format_duration(job.cost.wall_ms / 1e3)} of work, "
            f"{format_bytes(job.cost.byte_hops)} x hops carried, "
            f"energy {'not measured (mains)' if energy is None else format_energy(energy)}",
            f"  time         {facts.seconds:.1f} s",
        )
    )


def _placement(placed: PlaceFacts | None) -> Iterator[str]:
    """Yield the summary lines that explain why one sample shard was placed on its node."""
    if placed is not None:
        yield (
            f"  placement    shard {placed.shard} went to {placed.node} of {placed.candidates} "
            f"candidates: {placed.why}, after {placed.arrives_ms:.0f} ms"
        )
        yield f"               next best was {placed.next_best}: {placed.next_why}"


# --- meshd example --------------------------------------------------------------------------------

Shards = Annotated[
    int,
    Option(
        "--shards",
        min=1,
        max=1_000,
        help="Number of shards (parallel tasks) to divide the files into.",
    ),
]
Split = Annotated[
    int,
    Option("--split", min=1, max=16, help="Split the model into this many pipeline stages."),
]


def magika(
    folder: Annotated[
        Path,
        Argument(metavar="DIR", help="Folder whose files are classified, including subfolders."),
    ],
    shards: Shards = 8,
    split: Split = 1,
    home: Home = None,
    json: Json = False,
) -> None:
    """Detect the type of every file in a folder.

    The job runs Google's Magika model on the mesh. The model comes with the package magika. If
    that is missing, the error gives the command that installs it.

    Example: meshd example magika ~/Downloads --split 2
    """
    import numpy as np

    from meshd.client import Mesh
    from meshd.examples import file_types

    types = file_types.load_file_types()
    paths = file_types.files_below(folder)
    samples = [types.sample(path) for path in paths]
    unknown = [sample for sample in samples if not isinstance(sample, str)]
    if unknown:
        shards = min(shards, len(unknown))
        mesh = Mesh(home)
        name = _submit(mesh, types.model, np.stack(unknown), shards, split)
        print_status(
            f"{len(unknown)} of {len(paths)} files submitted in {shards} shards, as {name}"
        )
        scores = _scores(mesh, name)
    else:
        scores = np.empty((0, len(types.names)), dtype=np.float32)
    labels = file_types.labels_of(types, samples, scores)
    rows = list(zip((str(path.relative_to(folder)) for path in paths), labels, strict=True))
    if json:
        print_json(
            [{"file": file, "label": label, "score": score} for file, (label, score) in rows]
        )
    else:
        shown = [(file, label, f"{score:.3f}") for file, (label, score) in rows]
        print_table(("FILE", "LABEL", "SCORE"), shown, "no files")


def _submit(mesh: Mesh, model: Path, samples: Any, shards: int, split: int) -> str:
    """Submit a job that runs the model on all samples, and return the job's id."""
    import numpy as np

    from meshd.client import Job

    with tempfile.TemporaryDirectory(prefix="meshd-") as scratch:
        np.savez(Path(scratch) / "files.npz", bytes=samples)
        (Path(scratch) / "model.onnx").write_bytes(model.read_bytes())
        job = Job(
            name="magika",
            model="model.onnx",
            input="files.npz",
            shards=shards,
            estimate_s=max(0.01, 0.02 * len(samples) / shards),
        )
        return mesh.submit(job, folder=Path(scratch), split=split)


def _scores(mesh: Mesh, name: str) -> Any:
    """Wait for the job to finish, and return the model's scores with one row per sample."""
    import numpy as np

    ended = mesh.wait(name)
    if ended["status"] != "completed":
        raise MeshError("job-failed", f"{name} failed ({ended['code']}): {ended['message']}")
    return np.concatenate([np.load(io.BytesIO(d))["target_label"] for d in mesh.result(name)])
