"""`meshd dashboard`: the page of a daemon, in a browser."""

from __future__ import annotations

import os
import sys
import threading
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from meshd.adapters.terminal import print_json, print_line, print_status
from meshd.cli.output import Home, Json
from meshd.client.connection import Client
from protocols.errors import InputError, NotFound

if TYPE_CHECKING:
    from meshd.api.schema import DashboardAnswer

BROWSER_S = 3.0
"""Some browsers return only when they are closed."""

NoOpen = Annotated[bool, typer.Option("--no-open", help="Print the address alone.")]
Port = Annotated[
    int | None,
    typer.Option("--port", min=0, max=65_535, help="On 127.0.0.1 [7327, or a free one]."),
]


def dashboard(
    no_open: NoOpen = False,
    port: Port = None,
    read_only: Annotated[
        bool, typer.Option("--read-only", help="With a token that sees, and changes nothing.")
    ] = False,
    close: Annotated[bool, typer.Option("--close", help="End the page and its tokens.")] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """See the mesh in a browser: globe, routes, jobs, and why.

    The daemon serves the page on loopback until it stops. With MESHD_DAEMON this command does,
    until Ctrl-C.

    Example: meshd dashboard
    """
    from meshd.api.schema import DashboardAnswer

    client = Client(home)
    show = partial(show_page, no_open=no_open, json=json)
    if close and client.remote:
        raise InputError("usage", "Ctrl-C ends the page of a daemon on another machine")
    try:
        if close:
            client.post("/v1/dashboard/close")
        elif client.remote:
            from meshd.dashboard.proxy import may_manage, proxy_app  # trio: 0.2 s
            from meshd.dashboard.server import serve_page

            client.get("/v1/scene")
            print_status(f"the page of {client.remote} is served until Ctrl-C")
            serve_page(proxy_app(client), port, read_only or not may_manage(client), show)
        else:
            show(DashboardAnswer(**client.post("/v1/dashboard", port=port, read_only=read_only)))
    except NotFound as error:
        raise NotFound(
            error.code, "this daemon has no dashboard: restart it with this release"
        ) from None


def show_page(page: DashboardAnswer, *, no_open: bool = False, json: bool = False) -> None:
    if json:
        print_json({"address": page.address})
    else:
        print_line(page.address)
    if not no_open:
        open_browser(page).join(BROWSER_S)


def open_browser(page: DashboardAnswer) -> threading.Thread:
    import webbrowser

    def launch() -> None:
        has_screen = any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
        if not ((has_screen or sys.platform == "darwin") and webbrowser.open(page.once)):
            place = page.address.split("/")[2]
            tunnel = f"ssh -L {place.partition(':')[2]}:{place} THIS_MACHINE"
            print_status(
                f"no browser here: open the address yourself, from elsewhere after {tunnel}"
            )

    thread = threading.Thread(target=launch, daemon=True)
    thread.start()
    return thread
