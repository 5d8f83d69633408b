"""Measures how long the dashboard of the million satellites takes to draw its route."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time

from playwright.sync_api import sync_playwright


def waits() -> dict[str, float]:
    """Time the page of the million's demo, from its opening until it has drawn the route."""
    command = [sys.executable, "-m", "meshd.cli", "demo", "--constellation", "spacex-odc", "--open"]
    with (
        sync_playwright() as playwright,
        subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=os.environ | {"BROWSER": "true"},
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        ) as demo,
    ):
        try:
            program = shutil.which(os.environ.get("CHROMIUM", "chromium"))
            flags = ["--enable-unsafe-swiftshader", "--disable-background-networking"]
            page = playwright.chromium.launch(executable_path=program, args=flags).new_page()
            assert demo.stdout is not None
            found = (re.search(r"http://\S+", line) for line in demo.stdout)
            address = next(filter(None, found))[0]
            began = time.perf_counter()
            page.goto(address)
            drawn = "Boolean(window.meshd?.stage?.frames && meshd.route?.span?.path.length)"
            while not page.evaluate(drawn):
                assert time.perf_counter() - began < 120, "the route was never drawn"
                time.sleep(0.05)
            return {"the route on the million's dashboard": time.perf_counter() - began}
        finally:
            demo.send_signal(signal.SIGINT)
            demo.communicate(timeout=120)
