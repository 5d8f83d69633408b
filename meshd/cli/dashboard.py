"""The `meshd dashboard` command, which opens a daemon's web dashboard in a browser."""

from __future__ import annotations

import os
import sys
import threading
from functools import partial
from typing import TYPE_CHECKING, Annotated

from meshd.base.options import Option
from meshd.cli.output import Home, Json, print_result
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_status
from protocols.errors import InputError

if TYPE_CHECKING:
    from meshd.daemon.api.schema import DashboardAnswer

BROWSER_S = 3.0
"""Seconds to wait for the browser launcher, since some block until the browser is closed."""

NoOpen = Annotated[bool, Option("--no-open", help="Print the URL without opening a browser.")]
Port = Annotated[
    int | None,
    Option(
        "--port",
        min=0,
        max=65_535,
        help="Port to serve the page on, at 127.0.0.1. Default: 7327, or a free port if that is "
        "taken.",
    ),
]


def dashboard(
    no_open: NoOpen = False,
    port: Port = None,
    read_only: Annotated[
        bool,
        Option(
            "--read-only",
            help="Use an access token that can view the mesh but cannot change anything.",
        ),
    ] = False,
    close: Annotated[
        bool,
        Option("--close", help="Stop serving the dashboard and invalidate its access tokens."),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Open the web dashboard in a browser.

    The dashboard shows a globe with the mesh, its routes and jobs, and the reasons for its
    decisions. The daemon serves it on localhost until the daemon stops, and an open page survives
    `meshd restart`. If MESHD_DAEMON names a remote daemon, this command serves the dashboard itself
    until Ctrl-C.

    Example: meshd dashboard
    """
    from meshd.daemon.api.schema import DashboardAnswer

    client = Client(home)
    show = partial(show_page, no_open=no_open, json=json)
    if close and client.remote:
        message = "--close is for a local daemon; stop the dashboard of a remote one with Ctrl-C"
        raise InputError("usage", message)
    if close:
        client.post("/v1/dashboard/close")
    elif client.remote:
        from meshd.dashboard.proxy import may_manage, proxy_app  # imports trio (0.2 s)
        from meshd.dashboard.server import serve_page

        client.get("/v1/scene")
        print_status(f"serving the dashboard of {client.remote} until Ctrl-C")
        serve_page(proxy_app(client), port, read_only or not may_manage(client), show)
    else:
        show(DashboardAnswer(**client.post("/v1/dashboard", port=port, read_only=read_only)))


def show_page(page: DashboardAnswer, *, no_open: bool = False, json: bool = False) -> None:
    """Print the URL of a page and, unless `no_open` is set, open it in a browser."""
    print_result({"address": page.address}, page.address, json)
    if not no_open:
        open_browser(page).join(BROWSER_S)


def open_browser(page: DashboardAnswer) -> threading.Thread:
    """Open a page in a browser from a background thread, and return that thread.

    If no browser is available, the thread prints how to reach the page through an SSH tunnel.
    """
    import webbrowser

    def launch() -> None:
        has_screen = any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
        if not ((has_screen or sys.platform == "darwin") and webbrowser.open(page.once)):
            place = page.address.split("/")[2]
            tunnel = f"ssh -L {place.partition(':')[2]}:{place} THIS_MACHINE"
            print_status(
                "no browser here: open the address yourself; "
                f"from another machine, first run {tunnel}"
            )

    thread = threading.Thread(target=launch, daemon=True)
    thread.start()
    return thread
