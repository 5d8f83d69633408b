"""A daemon shows the passes that it had saved, in its command and on its page."""

from pathlib import Path

import msgspec
import pytest
from playwright.sync_api import Browser, expect

from meshd.daemon.pass_log import RecordedPass, SavedPasses
from meshd.daemon.pass_watch import PASSES_FILE
from meshd.orbits.sky import parse_time
from protocols.types import HOUR, MINUTE, SECOND
from tests.cli.conftest import meshd
from tests.dashboard.browser import daemon, visit, wait

pytestmark = pytest.mark.long

MARKUP = "<b>s</b>"


def save_late_passes(home: Path) -> None:
    """Save three passes of ten minutes, on the hour, whose links came and went 40 s late."""
    start = parse_time("2026-01-01T00:00:00Z")
    passes = []
    for begin in range(start, start + 3 * HOUR, HOUR):
        finish = begin + 10 * MINUTE
        linked = (begin + 40 * SECOND, finish + 40 * SECOND)
        passes.append(RecordedPass(MARKUP, begin, finish, "n", linked=linked))
    saved = SavedPasses("Quito", start, start + 3 * HOUR, start + 4 * HOUR, passes, [])
    (home / PASSES_FILE).write_bytes(msgspec.json.encode(saved))


@pytest.mark.extended
def test_late_passes_are_shown_and_only_the_site_with_a_node_is_marked(
    browser: Browser, tmp_path: Path
) -> None:
    save_late_passes(tmp_path)
    sky = ("--constellation", "D:2000:0:2/1/0", "--stations", "Quito,Singapore", "--city", "Quito")
    with daemon(tmp_path, *sky, "--epoch", "2026-01-01T06:00:00Z") as address:
        printed = meshd("links", "--past", home=tmp_path)
        row = (
            f"{MARKUP}  2026-01-01  02:00:00-02:10:00  02:00:40-02:10:40  +40 s  +40 s  late by 40"
        )
        assert row in printed.out and "systematically late" in printed.out
        assert "no pass is listed from 2026-01-01T04:00:00.000Z" in printed.err
        assert meshd("links", "--past", "--at", "+1m", home=tmp_path).code == 2
        with visit(browser, address) as page:
            wait(page, "true")
            page.keyboard.press("Escape")
            panel = page.get_by_label("Recent passes")
            times = "predicted 02:00:00 to 02:10:00linked 02:00:40 to 02:10:40"
            expect(panel).to_contain_text(f"{MARKUP}late by 40 s{times}")
            expect(panel.locator("p.bad")).to_contain_text("systematically late")
            expect(page.locator("#key")).to_contain_text("site with a node")
            wait(page, "meshd.snapshot.occupied.map((i) => meshd.snapshot.names[i]) == 'Quito'")
