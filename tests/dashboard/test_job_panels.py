"""The page's buttons for jobs, pressed on a local mesh and compared with the commands."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from playwright.sync_api import Browser, Page, expect

from meshd.examples import DIGITS
from tests.cli.conftest import meshd
from tests.dashboard.browser import click, find, visit, wait
from tests.dashboard.page_layout import cut_parts, drawn_texts

pytestmark = pytest.mark.long

FAR = "Zürich-Tromsø-ground-station-of-the-northern-polar-network"
MESH = f'members = ["near", "{FAR}"]\ncables = [{{between = ["near", "{FAR}"]}}]\n'

NOTE_REMOVAL = """() => new MutationObserver(() => {
  window.saidRemoved ||= document.getElementById("why").textContent.includes("been removed");
}).observe(document.body, { subtree: true, childList: true, characterData: true })"""
"""A script that notes whether the page says, however briefly, that a job has been removed."""


@dataclass(frozen=True)
class LocalMesh:
    """Two daemons with one slot each."""

    folder: Path

    def run(self, *words: str) -> str:
        result = meshd(*words, MESHD_HOME=str(self.folder / "home"))
        assert result.code == 0, result
        return result.out

    def job(self, *words: str) -> Any:
        return json.loads(self.run("job", *words, "--json"))

    def job_file(self, name: str, script: str, shards: int = 1) -> Path:
        """Write a job file whose script gets the shard's number as `$0`."""
        path = self.folder / name / "job.toml"
        path.parent.mkdir()
        command = json.dumps(["sh", "-c", script, "{shard}"])
        limits = "keep_going = true\nretries = 0"
        path.write_text(f'name = "{name}"\ncommand = {command}\nshards = {shards}\n{limits}')
        return path

    def complete(self, name: str) -> None:
        self.run("job", "submit", str(self.job_file(name, "true")), "--id", name)

    def address(self) -> str:
        return self.run("dashboard", "--no-open", "--port", "0").strip()


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    mesh = LocalMesh(tmp_path_factory.mktemp("jobs"))
    (mesh.folder / "mesh.toml").write_text(MESH, "utf-8")
    try:
        mesh.run("local", "up", str(mesh.folder / "mesh.toml"))
        yield mesh
    finally:
        mesh.run("local", "down")


@pytest.fixture(scope="module")
def tab(browser: Browser, local: LocalMesh) -> Iterator[Page]:
    with visit(browser, local.address()) as opened:
        wait(opened, "meshd.snapshot.nodes.size == 2")
        yield opened


@pytest.fixture
def page(tab: Page) -> Page:
    tab.set_viewport_size({"width": 1280, "height": 800})
    tab.keyboard.press("Escape")
    return tab


def fetch(page: Page, button: str) -> tuple[str, Path]:
    """Press a button, and return the name and the path of the file that it downloads."""
    with page.expect_download() as download:
        click(page, button)
    return download.value.suggested_filename, download.value.path()


def expect_daemons_jobs(page: Page, local: LocalMesh) -> None:
    """Check both lists of jobs against `meshd job ls`."""
    ids = [re.compile(f"^{job['job']},") for job in local.job("ls")]
    expect(page.get_by_label("Jobs that this daemon accepted").locator("small")).to_have_text(ids)
    newest = page.get_by_label("Newest jobs").get_by_role("button")
    expect(newest).to_have_count(len(ids[:4]))
    for button, pattern in zip(newest.all(), ids, strict=False):
        expect(button).to_have_attribute("title", pattern)
    colours = newest.locator("i").evaluate_all("marks => marks.map((i) => i.style.background)")
    assert all(colours.count(colour) == 1 for colour in colours if colour != "none")


def test_queued_shards_wait_until_the_job_is_cancelled(page: Page, local: LocalMesh) -> None:
    page.get_by_label("Choose files").set_input_files(local.job_file("slow", "sleep 600", 4))
    states = page.get_by_label("Shards", exact=True).locator(".top > span")
    expect(states.filter(has_text="waiting")).to_have_count(2)
    expect(states.filter(has_text="at work")).to_have_count(2)
    job = page.evaluate("meshd.view.ids[0]")
    shards = local.job("show", job)["shard_list"]
    expect(states).to_have_text(["waiting" if each["wait"] else "at work" for each in shards])
    expect(page.locator("#why")).to_contain_text("2 running, 2 waiting")
    expect(page.locator("#why")).to_contain_text(f"waits for a slot on {FAR}")
    click(page, "Cancel")
    expect(states).to_have_text(["cancelled"] * 4)
    assert local.job("show", job)["status"] == "cancelled"
    expect(page.get_by_role("button", name="result")).to_have_count(0)


def test_a_failed_job_gives_the_results_that_it_has(page: Page, local: LocalMesh) -> None:
    file = local.job_file("parts", 'echo "log $0" >&2; [ $0 != 1 ] && echo "PK$0"', 3)
    file = file.rename(file.with_name("parts.toml"))
    file.with_name("pyproject.toml").write_text('[tool.meshd.standing.a]\ncommand = ["true"]\n')
    file.with_name("other.toml").write_text(file.read_text())
    page.get_by_label("Choose a folder").set_input_files(file.parent)
    why = expect(page.locator("#why"))
    why.to_contain_text("may be the job file: parts/other.toml, parts/parts.toml.")
    file.with_name("other.toml").unlink()
    page.evaluate(NOTE_REMOVAL)
    page.get_by_label("Choose a folder").set_input_files(file.parent)
    why.to_contain_text("failed, 2 of 3")
    assert not page.evaluate("window.saidRemoved")
    why.not_to_contain_text("at work")
    job = page.evaluate("meshd.view.ids[0]")
    name, path = fetch(page, "Partial result")
    assert name == "parts-partial.out"
    assert path.read_text() == local.run("job", "result", job, "--partial") == "PK0\nPK2\n"
    why.to_contain_text("It lacks 1 shard: 1")
    click(page, "Logs")
    logs = local.run("job", "logs", job)
    for shard in range(3):
        assert f"shard {shard}: log {shard}" in logs
        why.to_contain_text(f"[{shard}] log {shard}")
    page.get_by_role("button", name=re.compile("^2 on ")).first.click()
    why.to_contain_text("Shard 2 of parts")
    click(page, "Logs")
    expect(page.locator("#why samp")).to_have_text("[2] log 2")


def test_a_finished_job_pauses_the_page_only_while_it_is_shown(
    page: Page, local: LocalMesh
) -> None:
    local.complete("done")
    listed = page.get_by_label("Jobs that this daemon accepted").get_by_role("listitem")
    expect(listed.filter(has_text="done")).to_contain_text("completed")
    click(page, "done")
    expect(page.locator("#paused")).to_contain_text("Paused")
    assert fetch(page, "Result")[0] == "done.out"
    click(page, "‹ Overview")
    expect(page.locator("#live")).to_have_attribute("aria-pressed", "true")
    page.keyboard.press(" ")
    page.click("#paused")
    expect(page.locator("#paused")).to_have_count(0)
    assert page.evaluate("meshd.view.live")
    local.run("job", "rm", "done")
    expect_daemons_jobs(page, local)


def test_a_search_ignores_accents_and_back_undoes_it(page: Page) -> None:
    title = expect(page.locator("#why h2"))
    for text, name in (("near", "near"), ("zurich-tromso", FAR)):
        find(page, text)
        title.to_have_text(name)
    page.keyboard.press("Tab")
    expect(page.locator("#why .back")).to_be_focused()
    page.go_back()
    title.to_have_text("near")
    page.go_back()
    title.to_contain_text("The mesh")
    page.go_forward()
    title.to_have_text("near")


@pytest.mark.parametrize("width", [390, 844, 1_400])
def test_nothing_is_cut_at_any_width(page: Page, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 800})
    find(page, "near to zurich")
    expect(page.locator("#why .hops")).to_contain_text(FAR)
    page.keyboard.press(",")
    expect(page.locator("#paused")).to_be_visible()
    assert cut_parts(page) == []
    assert any(text.startswith(FAR[:30]) for text in drawn_texts(page, "#over"))
    page.click("#paused")


def test_no_name_lies_under_the_list_of_newest_jobs(page: Page) -> None:
    jobs = page.locator("#jobs")
    jobs.evaluate("list => list.style.cssText = 'display: grid; width: 100vw; height: 100vh'")
    covered = drawn_texts(page, "#over")
    jobs.evaluate("list => list.style.cssText = ''")
    assert covered == [] and "near (this)" in drawn_texts(page, "#over")


@pytest.mark.extended
def test_a_remote_job_may_have_the_id_of_a_local_one(page: Page, local: LocalMesh) -> None:
    far = ("--home", str(local.folder / "home" / "local-mesh" / "node-2"))
    submit = ("job", "submit", "--id", "twin", "-d")
    local.run(*submit, str(local.job_file("wide", "[ $0 -lt 4 ] || sleep 600", 8)), *far)
    wait(page, "meshd.mesh.work.barsOf('twin').some((bar) => bar.shard >= 4 && !bar.code)")
    local.run(*submit, str(local.job_file("narrow", "sleep 600")))
    wait(page, "meshd.mesh.work.barsOf('twin', 0).some((bar) => bar.origin == 'accepted')")
    local.run("job", "cancel", "twin", *far)
    local.run("job", "cancel", "twin")


@pytest.mark.extended
def test_a_retry_adds_its_runs_to_the_job(page: Page, local: LocalMesh) -> None:
    local.run("job", "submit", str(local.job_file("again", "sleep 600")), "--id", "again", "-d")
    click(page, "again")
    states = page.get_by_label("Shards", exact=True).locator(".top > span")
    states = states.filter(has_not_text="moved")  # An idle node may take the shard over.
    expect(states).to_have_text(["at work"])
    click(page, "Cancel")
    expect(page.locator("#why")).to_contain_text("meshd job retry again")
    local.run("job", "retry", "again", "-d")
    expect(states).to_have_text(["cancelled", "at work"])
    local.run("job", "cancel", "again")


@pytest.mark.extended
def test_the_arrays_of_a_model_are_saved_as_npz(page: Page, local: LocalMesh) -> None:
    np.save(local.folder / "rows.npy", np.zeros((3, 64), np.uint8))
    file = local.folder / "digits.toml"
    file.write_text(f'model = "{DIGITS / "digits.onnx"}"\ninput = "rows.npy"')
    local.run("job", "submit", str(file), "--id", "digits")
    click(page, "digits")
    name, path = fetch(page, "Result")
    assert name == "digits.npz"
    assert {len(array) for array in np.load(path).values()} == {3}


@pytest.mark.extended
def test_the_newest_jobs_are_listed_after_a_restart(browser: Browser, tmp_path: Path) -> None:
    local = LocalMesh(tmp_path)
    try:
        local.run("local", "up", "1")
        for number in range(5):
            local.complete(f"job-{number}")
        local.run("local", "kill", "node-1")
        local.run("local", "start", "node-1")
        with visit(browser, local.address()) as page:
            expect_daemons_jobs(page, local)
    finally:
        local.run("local", "down")
