"""`meshsim view`: plays back a finished run in the dashboard."""

from functools import partial
from pathlib import Path
from typing import Annotated

from meshd.base.options import Argument, Option
from meshd.cli.dashboard import NoOpen, Port, show_page
from meshd.cli.output import Json
from meshd.host.adapters.terminal import print_status, working
from sim.report.flow_scene import scene_of
from sim.report.run_folder import read_run


def view(
    folder: Annotated[
        Path,
        Argument(help="Folder written by `meshsim run`, or the folder of one run within a sweep."),
    ],
    run_code: Annotated[
        bool,
        Option(
            "--run-code",
            help="Allow the Python link policy and routing rule saved with the run to execute. "
            "Without this option, only the start of such a run is shown.",
        ),
    ] = False,
    no_open: NoOpen = False,
    port: Port = None,
    json: Json = False,
) -> None:
    """Play back a finished run in the browser dashboard.

    The command serves the dashboard until you press Ctrl-C.

    Example: meshsim view runs/quickstart-heap-1
    """
    from meshd.daemon.api.routes import Operation, control_app  # trio is slow to import
    from meshd.dashboard.server import serve_page

    with working("reading the run"):
        run = scene_of(read_run(folder), run_code)
    print_status(*filter(None, (run.note, "Press Ctrl-C to stop")))
    operations = (
        Operation("GET", "/v1/scene", "", run.scene),
        Operation("GET", "/v1/scene/frame", "", run.frame),
        Operation("GET", "/v1/scene/route", "", run.route),
        Operation("GET", "/v1/scene/pair", "", run.pair),
        Operation("GET", "/v1/jobs", "", run.jobs),
    )
    serve_page(control_app(operations), port, True, partial(show_page, no_open=no_open, json=json))
