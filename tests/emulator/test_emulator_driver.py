"""Scenarios with programs: their checks, their outcome, their run folder and their sweeps.

Most tests replace the session with a fixed result, so they need no devices and no idle computer.
"""

import json
import shutil
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from meshd.queries.scene.schema import InstantRequest, PairRequest, SceneRequest
from protocols.types import MILLISECOND, SECOND
from sim.cli import app
from sim.cli import sweep as sweep_command
from sim.emulator import driver
from sim.emulator.measurements import FlowSample, Lateness, LoopTotals, PathChange, Samples
from sim.emulator.programs import Program, ProgramExit
from sim.emulator.routes_faults import SUPPORTED_ACTIONS
from sim.emulator.session import SessionResult
from sim.emulator.support import missing_support
from sim.experiment import open_scenario
from sim.outcomes.flows import FLOW_METRICS, TOTAL_METRICS
from sim.outcomes.result import summarize_run
from sim.report.flow_report import programs_html
from sim.report.flow_scene import scene_of
from sim.report.run_folder import catalog_of, files_digest, files_of, read_run, write_run
from sim.scenario import driver_support
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, parse_scenario, to_toml
from sim.scenario.unused_keys import unused_key_warnings
from sim.sweep.trial import run_trial, trials_of
from sim.sweep.workers import LocalWorkers
from tests.experiments.expectations import skip_reason, unmet

HEAD = 'name = "line"\nquestion = "q"\nmethod = "m"\nexpectation = "e"\nduration = "60s"\n'
LINE = """members = ["a", "b", "c"]
[[cables]]
between = ["a", "b"]
[[cables]]
between = ["b", "c"]
"""
PROGRAM = '[[programs]]\non = "a"\nrun = "true"\n'
STEP = 100 * MILLISECOND
HOSTILE = b"<script>alert(1)</script>\xff\n"
LATE = LoopTotals(written_late=Lateness(0, SECOND, SECOND))


def carried(steps: int, size_bytes: int, *changes: PathChange) -> Samples:
    flow = FlowSample(steps * STEP, 0, 2, 1, size_bytes, 0, 10 * MILLISECOND, 20 * MILLISECOND, 0)
    return Samples(steps * STEP, [flow] if size_bytes else [], list(changes), 0)


SESSION = SessionResult(
    exits=(ProgramExit(0, 5 * STEP, 0),),
    samples=[
        carried(1, 0),
        carried(2, 100_000, PathChange(STEP, 0, 2, (0, 1, 2), 10 * MILLISECOND)),
        carried(3, 0, PathChange(2 * STEP, 0, 2, ())),
        carried(5, 100_000, PathChange(3 * STEP, 0, 2, (0, 1, 2), 10 * MILLISECOND)),
    ],
    totals=LoopTotals(packets=2),
    duration_ns=5 * STEP,
    interrupt=None,
)
"""A flow from a to c that carries 1.6 Mbit in 0.4 s, in sampling intervals of unequal length."""


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def session(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Make emulations return `SESSION`, and provide a function that changes its fields."""

    def change(**fields: Any) -> None:
        def run_session(programs: Sequence[Program], planner: Any, **options: Any) -> SessionResult:
            options["on_output"](0, HOSTILE)
            for path in (options["pcaps"] or {}).values():
                path.write_bytes(b"packets")
            return replace(SESSION, **fields)

        monkeypatch.setattr(driver, "run_session", run_session)

    monkeypatch.setattr(driver, "require_support", lambda: None)
    change()
    return change


def document_of(text: str) -> ScenarioFile:
    Path("line.toml").write_text(HEAD + text, encoding="utf-8")
    return open_scenario("line.toml")


def result_of(text: str) -> Any:
    document = document_of(text)
    outcome, _ = driver.emulate(driver.prepare_emulation(document, 1))
    return summarize_run(document.scenario, outcome, 0.0)


def meshsim(*words: str) -> Any:
    return CliRunner().invoke(app, list(words), catch_exceptions=False)


def test_the_new_keys_survive_writing_and_stay_out_of_other_scenarios() -> None:
    tables = '[emulator]\nqueue = 5\n[[traces]]\nsite = "a"\nfile = "t"\n'
    scenario = parse_scenario(HEAD + LINE + PROGRAM + tables)
    assert parse_scenario(to_toml(scenario)) == scenario
    plain = msgspec.to_builtins(parse_scenario(HEAD + LINE))
    assert not {"programs", "emulator", "traces"} & set(plain)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (LINE, "needs .*programs"),
        (LINE + PROGRAM.replace('"a"', '"x"'), r"line.toml:12: .*programs\[0\].on"),
        ('sample_every = "1ms"\n' + LINE + PROGRAM, "10ms or more"),
        (LINE + PROGRAM + 'at = "2m"\n', "after the end"),
        (LINE + PROGRAM + 'name = "../up"\n', r"programs\[0\].name"),
        (LINE + PROGRAM + PROGRAM + 'name = "program1"\n', "same name"),
        (LINE + PROGRAM + "[[packets]]\ncount = 1\n", "cannot run packets"),
        (LINE + PROGRAM + '[[timeline]]\ndo = "wipe"\nnodes = "a"\n', "cannot 'wipe'"),
        (LINE + PROGRAM + '[node]\nasleep = "b"\n', "no daemons to start"),
        (LINE + PROGRAM + "[expect]\npackets_lost = 0\n", "no metric is called"),
        (LINE + PROGRAM + '[expect]\n"a>x.rtt_ms_max" = 1\n', "'x'"),
        (LINE + PROGRAM + '[expect]\n"A>c.dropped" = 0\n', "write this flow as a>c"),
    ],
)
def test_a_mistake_is_refused_before_any_program_starts(text: str, message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        driver.prepare_emulation(document_of(text), 1)


@pytest.mark.parametrize("name", ["heap", "all"])
def test_the_other_drivers_refuse_programs(name: str) -> None:
    document_of(LINE + PROGRAM + '[expect]\n"a>c.dropped" = 0\n')
    ended = meshsim("run", "line.toml", "--driver", name)
    assert ended.exit_code == 2
    assert "cannot run programs" in " ".join(ended.output.split())


def test_the_driver_accepts_exactly_the_actions_that_the_routes_perform() -> None:
    assert set(driver_support._LINK_FAULTS) == set(SUPPORTED_ACTIONS)


def test_keys_that_a_driver_ignores_get_a_warning() -> None:
    scenario = document_of(LINE + "[node]\nslots = 2\n[emulator]\nqueue = 5\n").scenario
    for name, expected in (("emulator", ["node.slots"]), ("heap", ["node.slots", "emulator"])):
        assert [each.split()[0] for each in unused_key_warnings(scenario, Path(), name)] == expected


def test_flows_are_measured_and_an_idle_one_misses_its_expectation(session: Any) -> None:
    expect = '[expect]\n"a>c.throughput_mbps_min" = 3\n"c>b.rtt_ms_max" = 100\n'
    result = result_of(LINE + PROGRAM + expect)
    assert result.metrics["a>c.throughput_mbps"] == pytest.approx(4)
    assert (result.metrics["a>c.rtt_ms"], result.metrics["a>c.path_changes"]) == (20, 2)
    assert [each.met for each in result.expectations] == [True, False]


def test_every_metric_of_an_emulation_has_the_value_worked_out_by_hand(session: Any) -> None:
    def interval(number: int, size_bytes: int, dropped: int, rtt_ms: int, queue_ms: int) -> Samples:
        rtt_ns = rtt_ms * MILLISECOND if size_bytes else None
        counts = (size_bytes // 1000, size_bytes, dropped)
        flow = FlowSample(number * STEP, 0, 2, *counts, rtt_ns, rtt_ns, queue_ms * MILLISECOND)
        return Samples(number * STEP, [flow], SESSION.samples[min(number, 4) - 1].path_changes, 0)

    # 250,000 bytes arrive in 0.4 s. Nothing arrives in the third of the four intervals, so the
    # round trips are 20, 30, 40 ms and never, and the waits in queues are 0, 1, 2 and 3 ms.
    samples = [
        interval(1, 100_000, 0, 20, 1),
        interval(2, 100_000, 2, 40, 3),
        interval(3, 0, 5, 0, 0),
        interval(4, 50_000, 0, 30, 2),
    ]
    late = Lateness(MILLISECOND, 2 * MILLISECOND, 3 * MILLISECOND)
    totals = LoopTotals(packets=250, drops={"queue": 2, "no-route": 5}, written_late=late)
    session(samples=samples, totals=totals, exits=(ProgramExit(0, STEP, 3),))
    expected = {
        **{"throughput_mbps": 5, "programs_failed": 1, "path_changes": 2, "fell_behind": 0},
        **{"ip_packets_delivered": 250, "ip_packets_dropped": 7, "ip_packets_overflowed": 2},
        **{"late_ms_p50": 1, "late_ms_p99": 2, "late_ms_worst": 3},
        **{"a>c.throughput_mbps": 5, "a>c.rtt_ms": 30, "a>c.queue_ms": 1},
        **{"a>c.dropped": 7, "a>c.path_changes": 2},
    }
    assert set(expected) == {*TOTAL_METRICS, *(f"a>c.{name}" for name in FLOW_METRICS)}
    metrics = result_of(LINE + PROGRAM).metrics
    assert {name: metrics[name] for name in expected} == pytest.approx(expected)
    session(samples=[samples[0], interval(2, 0, 5, 0, 0), samples[2]])
    assert result_of(LINE + PROGRAM).metrics["a>c.rtt_ms"] == float("inf")


def test_a_failed_program_fails_the_run_unless_that_is_expected(session: Any) -> None:
    session(exits=(ProgramExit(0, STEP, 3),))
    assert result_of(LINE + PROGRAM).broken == ("program1 on a exited with 3",)
    assert result_of(LINE + PROGRAM + '[expect]\n"program1.exit_code" = 3\n').met
    session(exits=(ProgramExit(0, STEP, 143, stopped=True),))
    assert result_of(LINE + PROGRAM).met


def test_a_run_that_fell_behind_fails_and_a_sweep_does_not_count_it(session: Any) -> None:
    session(totals=LATE)
    (trial,) = trials_of(document_of(LINE + PROGRAM), (), "emulator", [1])
    assert run_trial(trial).code == "fell-behind"
    ended = meshsim("run", "line.toml", "--no-out")
    assert ended.exit_code == 2
    assert "fell-behind" in ended.output


def test_a_sweep_runs_one_emulation_at_a_time() -> None:
    assert vars(sweep_command.choose_workers("emulator", None, "")) == vars(LocalWorkers(1))
    with pytest.raises(ScenarioError, match="interactive"):
        trials_of(document_of(LINE + PROGRAM + "interactive = true\n"), (), "emulator", [1])


def test_output_is_bounded_and_says_so(session: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver, "OUTPUT_BYTES_MAX", 8)
    outcome, _ = driver.emulate(driver.prepare_emulation(document_of(LINE + PROGRAM), 1))
    assert outcome.programs[0].output.startswith(b"<script>\n[meshsim: the rest")


def test_the_digest_covers_a_measured_trace() -> None:
    Path("link").mkdir()
    document = document_of(LINE + PROGRAM + '[[traces]]\nsite = "a"\nfile = "link"\n')
    digests = set()
    for text in ("1\n", "2\n"):
        Path("link/capacity.txt").write_text(text, encoding="ascii")
        digests.add(files_digest(document.scenario, files_of(document)))
    assert len(digests) == 2


def test_a_saved_run_finds_its_catalogue_beside_a_measured_trace(session: Any) -> None:
    (trial,) = trials_of(document_of(LINE + PROGRAM), (), "emulator", [1])
    finished = run_trial(trial).as_run(trial)
    assert finished is not None
    text = 'catalog = "sky.tle"\n' + PROGRAM + '[[traces]]\nsite = "a"\nfile = "link"\n'
    files = {"sky.tle": b"orbits", "link/capacity.txt": b"1\n"}
    write_run(Path("run"), finished._replace(document=document_of(text), files=files))
    assert catalog_of(read_run(Path("run"))) == Path("run/catalog/sky.tle")


def test_the_folder_keeps_the_output_and_plays_the_recorded_paths(session: Any) -> None:
    (trial,) = trials_of(document_of(LINE + PROGRAM), (), "emulator", [1])
    Path("captures").mkdir()
    finished = run_trial(trial, Path("captures")).as_run(trial)
    assert finished is not None
    write_run(Path("run"), finished)
    assert Path("run/programs/program1.txt").read_bytes() == HOSTILE
    assert Path("run/pcap/a.pcap").read_bytes() == b"packets"
    run = read_run(Path("run"))
    assert "<script" not in programs_html(run.outcome)
    scene = scene_of(run)
    assert scene.scene(SceneRequest()).routes == [("a", "c")]
    spans = scene.route(PairRequest(run.outcome.start / SECOND, "a", "c")).spans
    assert ["".join(span.path) for span in spans] == ["", "abc", "", "abc"]


def test_a_path_ends_once_its_flow_has_been_idle_for_long(session: Any) -> None:
    session(duration_ns=59 * SECOND)
    outcome, _ = driver.emulate(driver.prepare_emulation(document_of(LINE + PROGRAM), 1))
    assert outcome.start + 5 * STEP < outcome.paths[-1].finish < outcome.finish


@pytest.mark.long
def test_a_large_constellation_plays_without_a_contact_plan(session: Any) -> None:
    sky = 'constellation = "D:550:53:12000/100/1"\nstations = ["London"]\n[link]\nisl = "lattice"\n'
    (trial,) = trials_of(document_of(sky + PROGRAM.replace('"a"', '"London"')), (), "emulator", [1])
    finished = run_trial(trial).as_run(trial)
    assert finished is not None
    write_run(Path("run"), finished)
    scene = scene_of(read_run(Path("run")))
    frame = scene.frame(InstantRequest(finished.outcome.start / SECOND))
    assert "a sample of the 12,000" in scene.scene(SceneRequest()).note
    assert set(finished.outcome.nodes) < set(frame.names)
    assert len(frame.names) < 5_100
    assert len(frame.knots) == 2 * 6 * 4 * len(frame.names)


@pytest.mark.long
def test_a_scenario_runs_real_programs_without_a_flag() -> None:
    if reason := missing_support() or (not shutil.which("ping") and "ping is not installed"):
        pytest.skip(reason)
    program = PROGRAM.replace("true", "ping -c 1 -w 50 c; echo '<img src=x>'")
    document_of(LINE + program + '[emulator]\npcap = true\n[expect]\n"a>c.rtt_ms_min" = 20\n')
    ended = meshsim("run", "line.toml", "--out", "run")
    record = json.loads(Path("run/result.json").read_bytes())
    assert ended.exit_code == (2 if record["metrics"]["fell_behind"] else 0), ended.output
    assert all(each["met"] for each in record["expectations"])
    assert "bytes from" in Path("run/programs/program1.txt").read_text(encoding="utf-8")
    assert Path("run/pcap/a.pcap").stat().st_size > 2 * 84
    page = Path("run/report.html").read_text(encoding="utf-8")
    assert "<img src=x>" not in page
    assert all(f'id="{name}"' in page for name in ("throughput_mbps", "rtt_ms", "queue_ms"))


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.alone
def test_cubic_and_bbr_share_a_link_across_handovers() -> None:
    if reason := skip_reason("cubic-and-bbr"):
        pytest.skip(reason)
    missed = unmet("cubic-and-bbr")
    if behind := [each for each in missed if "fell behind" in each]:
        pytest.skip(f"this computer is too busy: {behind[0]}")
    assert missed == ()
