"""`make pictures`: the pictures of README and manual, taken of real daemons and a real run.

`python -m tests.dashboard.pictures million` takes only the picture of a million satellites.
"""

import io
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from PIL import Image
from playwright.sync_api import Browser, Page

from meshd.client import Job, Mesh
from tests.cli.conftest import meshd
from tests.dashboard.browser import chromium, click, daemon, serving, under_sky, visit, wait
from tests.user_data import isolate_user_data

FOLDER = Path(__file__).parents[2] / "docs" / "pictures"
SIZE = {"width": 1_180, "height": 740}
MOVING_BYTES_MAX = 2_000_000


def shot(page: Page) -> Image.Image:
    page.wait_for_timeout(120)
    return Image.open(io.BytesIO(page.screenshot())).convert("RGB")


def moving(page: Page, frames: int, step_s: float) -> Iterator[Image.Image]:
    wait(page, "!meshd.view.facing && meshd.route.spans.at(-1).finish_s >= meshd.view.axis[1]")
    page.keyboard.press(" ")
    for _ in range(frames):
        page.evaluate(f"meshd.view.t += {step_s}, dispatchEvent(new Event('resize'))")
        yield shot(page)


def take(browser: Browser, scratch: Path) -> None:
    with (
        daemon(scratch / "one", *under_sky(1_584), "--epoch", "2026-01-01T06:00:00Z") as address,
        visit(browser, address, viewport=SIZE) as page,
    ):
        frames = list(moving(page, 36, 3))
    with (
        serving("meshd.cli", "demo", "--open", "--homes", str(scratch / "demo")) as address,
        visit(browser, address, viewport=SIZE) as page,
    ):
        wait(page, "meshd.route.measured.length > 2")
        frames += [shot(page)] * 12 + list(moving(page, 36, 10))
        click(page, "digits")
        wait(page, "!meshd.view.facing")
        shot(page).save(FOLDER / "demo.webp", quality=85)
        page.get_by_label("Shards", exact=True).get_by_role("button").first.click()
        page.keyboard.type("ft")
        page.get_by_text(", chosen").wait_for()
        shot(page).save(FOLDER / "shard.webp")
    film = FOLDER / "dashboard.webp"
    frames[0].save(
        film,
        save_all=True,
        append_images=frames[1:],
        duration=110,
        quality=55,
        method=5,
        kmin=0,
        kmax=0,
    )
    assert film.stat().st_size < MOVING_BYTES_MAX
    run = str(scratch / "run")
    subprocess.run([sys.executable, "-m", "sim.cli", "run", "quickstart", "--out", run], check=True)
    with serving("sim.cli", "view", run) as address, visit(browser, address, viewport=SIZE) as page:
        wait(page, "meshd.route.span && !meshd.view.facing")
        page.keyboard.press(".")
        page.wait_for_timeout(1_000)
        shot(page).save(FOLDER / "run.webp")


def take_million(browser: Browser, scratch: Path) -> None:
    """Photograph the demo after its repair, while a second job keeps some zones busy."""
    homes = scratch / "million"
    demo = ("demo", "--constellation", "spacex-odc", "--open", "--allow-command")
    size = {"width": 1_440, "height": 960}
    with serving("meshd.cli", *demo, "--homes", str(homes)):
        # A read-only page sends no pings, whose times would show how busy this computer is.
        address = meshd("dashboard", "--no-open", "--read-only", home=homes / "London").out.strip()
        with visit(browser, address, viewport=size, device_scale_factor=1.5) as page:
            wait(page, "meshd.route.span?.instead_of")
            job = Job(name="busy", kind="command", command=["sleep", "50"], shards=3)
            Mesh(homes / "London").submit(job, id="busy")
            is_busy = "meshd.mesh.scene.zones.some((zone) => zone.used)"
            wait(page, f"meshd.route.span?.instead_of && {is_busy}")
            wait(page, "!meshd.stage.isDraft")
            shot(page).save(FOLDER / "million.webp", quality=85)


def take_overview(name: str, scratch: Path) -> None:
    """Run a bundled experiment, and save a small copy of its overview figure."""
    run = str(scratch / name)
    figure = scratch / f"{name}.png"
    meshsim = (sys.executable, "-m", "sim.cli")
    subprocess.run([*meshsim, "run", name, "--out", run], check=True)
    subprocess.run([*meshsim, "plot", run, "--figure", "overview", "--out", figure], check=True)
    picture = Image.open(figure).convert("RGB")
    picture.thumbnail((1_400, 1_400), Image.Resampling.LANCZOS)
    picture.save(FOLDER / f"{name}.webp", quality=85)


if __name__ == "__main__":
    isolate_user_data()
    with chromium() as opened, tempfile.TemporaryDirectory() as folder:
        take_million(opened, Path(folder))
        if sys.argv[1:] != ["million"]:
            take(opened, Path(folder))
            for experiment in ("bad-week", "odc-drones", "odc-region", "odc-ledger"):
                take_overview(experiment, Path(folder))
