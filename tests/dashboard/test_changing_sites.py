"""The page follows a launch, a retirement and a new station without a reload."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from meshd.orbits.sky import format_time
from protocols.types import HOUR, MINUTE, SECOND
from tests.cli.conftest import meshd
from tests.daemon.element_files import omm
from tests.dashboard.browser import daemon, visit, wait
from tests.orbits.contacts.polar_trains import T0, sky_with, train

pytestmark = pytest.mark.long

HOVERED = "meshd.snapshot.names[meshd.stage.picture.hover]"
"""The name of the site that is drawn as being under the pointer."""


@pytest.mark.extended
def test_a_pending_version_changes_the_sites_of_later_frames(
    browser: Browser, tmp_path: Path
) -> None:
    sets = sky_with(train("s", 5, 40.0, 15.1)).elements
    (tmp_path / "old.json").write_text(omm(sets[:3]))
    (tmp_path / "new.json").write_text(omm(sets[1:]))
    home = tmp_path / "home"
    sky = ("--catalog", str(tmp_path / "old.json"), "--stations", "Pole=88,15", "--city", "Pole")
    with (
        daemon(home, *sky, "--isl", "none", "--epoch", format_time(T0)) as address,
        visit(browser, address) as page,
    ):
        wait(page, "true")
        later_s = (T0 + HOUR + MINUTE) // SECOND
        page.evaluate(
            f"Object.assign(meshd.view, {{t: {later_s}, live: false, playing: false}});"
            "meshd.stage.hover = 's2'"
        )
        wait(page, f"meshd.snapshot.frame.begin == {later_s - 60} && {HOVERED} == 's2'")
        assert page.evaluate("meshd.snapshot.frame.names") == ["s0", "s1", "s2", "Pole"]
        changes = (str(tmp_path / "new.json"), "--complete", "--stations", "Troll=-72,2.5")
        meshd("elements", *changes, "--publish", "--at", format_time(T0 + HOUR), home=home)
        wait(page, "String(meshd.stage.picture.snapshot.names) == 's1,s2,s3,s4,Pole,Troll'")
        assert page.evaluate(HOVERED) == "s2"
        expect(page.locator("body")).to_contain_text("4 satellites")
