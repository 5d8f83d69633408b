"""A real headless Chromium on the page. It must log no error, and ask no other machine."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.cli.conftest import meshd, up
from tests.patience import until

PROGRAMS = (
    "chromium",
    "chromium-browser",
    "google-chrome",
    "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome",
)
WITHIN_MS = 90_000


@contextmanager
def chromium() -> Iterator[Browser]:
    path = next(filter(None, map(shutil.which, (os.environ.get("CHROMIUM", ""), *PROGRAMS))), None)
    if path is None:
        pytest.skip("install Chromium or Chrome, or name it in CHROMIUM")
    expect.set_options(timeout=WITHIN_MS)
    with sync_playwright() as playwright:
        flags = ["--enable-unsafe-swiftshader", "--disable-background-networking"]
        yield playwright.chromium.launch(executable_path=path, args=flags)


@contextmanager
def visit(
    browser: Browser, address: str, *, refusals: int = 0, loses_daemon: bool = False, **options: Any
) -> Iterator[Page]:
    """Open a page, and check afterwards that the browser has logged no error.

    Args:
        refusals: The number of requests that the test has refused on purpose.
        loses_daemon: Whether the test stops the daemon, so that connections may fail.
    """
    usual = {"viewport": {"width": 1280, "height": 800}, "color_scheme": "dark"}
    with browser.new_context(**usual | options) as context:
        page, errors, requests = context.new_page(), [], []
        page.set_default_timeout(WITHIN_MS)
        page.on("console", lambda line: line.type == "error" and errors.append(line.text))
        page.on("pageerror", lambda error: errors.append(error.stack))
        page.on("request", lambda request: requests.append(request.url))
        page.on("dialog", lambda dialog: dialog.accept())
        page.goto(address)
        try:
            yield page
        finally:
            errors[:] = [line for line in errors if not (loses_daemon and "net::ERR_" in line)]
            assert [line for line in errors if "a status of 4" not in line] == []
        assert len(errors) == refusals, errors
        own = "/".join(address.split("/")[:3])
        assert [url for url in requests if not url.startswith((own, "blob:", "data:"))] == []


def wait(page: Any, condition: str) -> None:
    """Playwright's own way needs `eval`, which the page forbids."""
    until(lambda: page.evaluate(f"Boolean(window.meshd?.stage?.frames && ({condition}))"), 60)


def find(page: Page, text: str) -> None:
    wait(page, "true")
    page.keyboard.press("/")
    page.keyboard.insert_text(text)
    page.keyboard.press("Enter")


def click(page: Any, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).first.click()


def click_between(page: Page, *names: str, **options: Any) -> None:
    """On a node in the picture, or half way between two."""
    wait(page, "!meshd.view.facing")
    where = (
        "names => names.map(name => meshd.stage.picture.layout.at(meshd.snapshot.indexOf(name)))"
    )
    points = page.evaluate(where, list(names))
    x, y = (sum(point[axis] for point in points) / len(points) for axis in (0, 1))
    page.click("#over", position={"x": x, "y": y}, **options)


@contextmanager
def serving(module: str, *words: str, **environment: str) -> Iterator[str]:
    """The address that a command prints. Ctrl-C must end it well."""
    with subprocess.Popen(
        [sys.executable, "-m", module, *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=os.environ | {"BROWSER": "true"} | environment,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        try:
            said = ""
            while not (found := re.search(r"http://\S+", said)):
                line = process.stdout.readline()
                assert line, said
                said += line
            yield found[0]
        finally:
            process.send_signal(signal.SIGINT)
            said += process.communicate(timeout=120)[0]
        assert process.returncode == 0 and "Traceback" not in said, said


@contextmanager
def daemon(home: Path, *flags: str) -> Iterator[str]:
    """The address of a new daemon's page."""
    up(home, *flags)
    try:
        yield meshd("dashboard", "--no-open", "--port", "0", home=home).out.strip()
    finally:
        meshd("down", home=home)


def under_sky(satellites: int) -> tuple[str, ...]:
    sky = {
        72: "S:780:86.4:72/6/1",
        1_584: "starlink-1",
        10_000: "D:550:53:10000/100/1",
        1_000_258: "spacex-odc",
    }[satellites]
    stations = "London,Singapore,Nairobi,Tokyo,Mumbai,New York"
    return (
        "--constellation",
        sky,
        "--stations",
        stations,
        "--city",
        "London",
        "--link",
        f"min_elevation_deg={5 if satellites < 100 else 25}",
    )


def frame_cost_ms(page: Page, seconds: float) -> float:
    """Processor time of the page's main thread for each frame, at 60 times real time."""
    tools = page.context.new_cdp_session(page)
    tools.send("Performance.enable")

    def look() -> tuple[float, int]:
        metrics = {
            row["name"]: row["value"] for row in tools.send("Performance.getMetrics")["metrics"]
        }
        return metrics["ThreadTime"], page.evaluate("meshd.stage.frames")

    page.keyboard.press("3")
    wait(page, f"meshd.stage.frames > {look()[1] + 10}")
    before = look()
    page.wait_for_timeout(1_000 * seconds)
    wait(page, f"meshd.stage.frames > {before[1]}")
    after = look()
    page.keyboard.press(" ")
    return 1_000 * (after[0] - before[0]) / (after[1] - before[1])
