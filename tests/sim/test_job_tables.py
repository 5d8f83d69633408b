"""A scenario's jobs can come from a table of requests."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from protocols.types import SECOND
from sim import Simulation
from sim.experiment import open_scenario
from sim.report.run_folder import files_of
from sim.scenario.actions import Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, parse_scenario, scenario_from_mapping, to_toml
from sim.scenario.overrides import with_overrides
from sim.scenario.request_span import covered_requests, table_summaries
from sim.scenario.schedule import schedule_of
from sim.scenario.topology import build_topology

PAIR = {"members": ["g", "s"], "cables": [{"between": ["g", "s"]}], "duration": "10m"}
ORBITS = {"constellation": "D:8000:0:1/1/0", "stations": ["London", "Cape=-33.9,18.4"]}


class Replay:
    """The times in seconds, the jobs and the warnings that a table gives."""

    def __init__(self, table: Any, mesh: dict[str, Any] = PAIR, seed: int = 1, **keys: Any) -> None:
        is_text = isinstance(table, str)
        entry = {"table": "t.csv" if is_text else table, **keys}
        entry = {"from": "g"} | entry if mesh is PAIR else entry
        files = {"inline_files": [["t.csv", table]]} if is_text else {}
        self.scenario = scenario_from_mapping(mesh | files | {"jobs": [entry]})
        self.warnings: list[str] = []
        topology = build_topology(self.scenario, Path())
        steps = schedule_of(self.scenario, topology, seed, self.warnings.append)
        self.times = [(step.at - self.scenario.start) / SECOND for step in steps]
        self.jobs = [step.action for step in steps if isinstance(step.action, Submit)]

    def values(self, key: str) -> list[Any]:
        return [getattr(job, key) for job in self.jobs]


def test_headings_are_keys_and_the_entry_gives_the_defaults() -> None:
    replay = Replay("at,estimate_s,to\n7,2,s\n0.5,,\n", at="10s", estimate_s=3, deadline_s=40)
    assert replay.times == [10.5, 17]
    assert replay.values("estimate_s") == [3, 2]
    assert replay.values("sink") == ["g", "s"]
    assert replay.values("deadline_s") == [40, 40]
    assert replay.warnings[0] == "t.csv: rows without estimate_s take the default of the entry: 1"


@pytest.mark.parametrize(
    "table",
    [
        "at,estimate_s,input_bytes\n90,1.5,2000000",
        "Requests of May\nArrival (min);Estimate (ms);Input (MB)\n1,5;1500;2",
        "time,estimate_ms,input_kb\n1m30s,1500,2000",
        "at\testimate\tinput\n90 s\t1500 ms\t2 MB",
        "at,estimate,input\n00:01:30,0 days 00:00:01.5,1953.125K",
        '\n{"at": 90, "estimate_ms": 1500, "input_bytes": "2MB"}\n',
        "at,estimate,estimate_unit,input_bytes\n90,1500,ms,2e6",
    ],
)
def test_headings_and_cells_may_name_units(table: str) -> None:
    replay = Replay(table)
    assert replay.times == [90]
    assert (replay.jobs[0].estimate_s, replay.jobs[0].input_bytes) == (1.5, 2_000_000)
    assert replay.warnings == []


@pytest.mark.parametrize(
    "table",
    [
        "at\n2.5\n0\n",
        "TIMESTAMP\n2023-11-16 23:59:59.0000000\n2023-11-17 00:00:01.5000000\n",
        "at\n2023-11-16T12:00:00Z\n2023-11-16T13:00:02.5+01:00\n",
        "date,time\n2023-11-16,23:59:59\n2023-11-17,00:00:01.5\n",
        "at\n1700000000000\n1700000002500\n",
    ],
)
def test_timestamps_count_from_the_earliest(table: str) -> None:
    replay = Replay(table, at="5s")
    assert (replay.times, replay.warnings) == ([5, 7.5], [])


def test_columns_have_own_names_and_weighted_sums() -> None:
    columns = {
        "at": "begin_ms",
        "estimate_s": "0.5 + 4e-4 * Prompt tokens + answer * 0.03",
        "input_bytes": "4 * Prompt tokens - 100",
    }
    replay = Replay("begin_ms,Prompt tokens,answer,colour\n250,5000,10,red", columns=columns)
    assert replay.times == [0.25]
    assert replay.values("estimate_s") == [pytest.approx(2.8)]
    assert replay.values("input_bytes") == [19_900]
    assert replay.warnings == ["t.csv: columns that are not used: colour"]


@pytest.mark.parametrize(
    "table",
    [
        "at,place\n1,Paris\n2,Nairobi\n3,cape",
        "at,lat,lon\n1,49,2\n2,1.3S,37E\n3,-34,18",
        [
            {"at": 1, "place": "Paris"},
            {"at": 2, "place": "-1.3,37"},
            {"at": 3, "lat": -34, "lon": 18},
        ],
    ],
)
def test_a_request_with_a_place_goes_to_the_nearest_station(table: Any) -> None:
    replay = Replay(table, ORBITS)
    assert replay.values("source") == replay.values("sink") == ["London", "Cape", "Cape"]
    assert replay.warnings == []


def test_columns_can_name_the_coordinates_among_several() -> None:
    table = "at,Breite,Länge,lat,lon\n1,49,2,-34,18\n2,34S,18E,49,2"
    replay = Replay(table, ORBITS, columns={"lat": "Breite", "lon": "Länge"})
    assert replay.values("source") == ["London", "Cape"]
    with pytest.raises(ScenarioError, match="both `lat` and `lon`"):
        Replay(table, ORBITS, columns={"lat": "Breite"})


def test_an_unknown_place_is_reported_with_its_row() -> None:
    with pytest.raises(ScenarioError, match=r"t\.csv: line 3: no city is called 'Pariss'"):
        Replay("at,city\n1,Paris\n2,Pariss", ORBITS)


def test_a_time_that_may_be_a_spreadsheets_date_gets_a_warning() -> None:
    assert "45246.76184 is taken as a duration" in Replay("at\n45246.76184\n").warnings[0]


def test_the_load_changes_the_number_of_jobs_but_not_their_span() -> None:
    table = "at,id\n" + "".join(f"{4 * n},r{n}\n" for n in range(100))
    doubled = Replay(table, load=2)
    assert doubled.times[:4] == [0, 2, 4, 6]
    assert doubled.values("id")[:3] == ["r0", "", "r1"]
    assert len(Replay(table, load=1.25).jobs) == 125
    one, other = (Replay(table, seed=seed, load=0.5).times for seed in (1, 2))
    assert len(one) == len(other) == 50
    assert one != other
    assert set(one) < set(range(0, 400, 4))


def test_requests_after_the_end_are_counted() -> None:
    (warning,) = Replay("at\n1\n700\n").warnings
    assert "only 1 of 2 jobs are submitted before the end, 10m; the last is at 700 s" in warning


@pytest.mark.parametrize(
    ("table", "keys", "message"),
    [
        ("at,estimate_s\n1,2\n2,soon", {}, "t.csv: line 3: estimate_s is 'soon'"),
        ("at,estimate_s\n1,2\n2,-3", {}, "t.csv: line 3: .*estimate_s"),
        ("at,shards\n1,1.5", {}, "t.csv: line 2: .*shards"),
        ("at,estimate_s\n1,2\n2", {}, "t.csv: line 3: 1 columns where the first row has 2"),
        ("at,estimate_s\n,2", {}, "line 2: the time of the request is missing"),
        ("at\n-1\n", {}, "line 2: the time is -1 s"),
        ("at\n1\n2023-11-16 10:00:00\n", {}, "line 3: its time is a date"),
        ("at,to\n1,x", {}, "line 2: .*'x'"),
        ("at,id\n1,a\n2,a", {}, "line 3: an earlier row has the id 'a'"),
        ("at,place\n1,Paris", {}, "line 2: a request with a place needs `stations`"),
        ("at,input (Mb)\n1,2", {}, "line 2: Mb in input .Mb. may mean bits or bytes"),
        ("at,estimate (years)\n1,2", {}, "line 2: the unit of the column"),
        ("at,time\n1,2", {}, "'at' and 'time' each give `at`"),
        ("start,estimate_s\n1,2", {}, "no column gives the time of a request"),
        ("at,estimate\n1,2\n2,soon", {}, "line 3: estimate is 'soon'"),
        ("at,Model\n1,big", {"columns": {"model_bytes": "Model"}}, "line 2: Model is 'big'"),
        ('{"at": 1}\n\n{"at": "x"}', {}, "line 3: at is 'x'"),
        ('{"at": 1}\n{"at": 2', {}, "line 2: not JSON Lines"),
        ('[{"at": 1}]', {}, "one JSON document: save it as CSV"),
        ("at\n1\n", {"part": ["1h", "2h"]}, "no request lies in the `part` from 1h to 2h"),
        ("at\n1\n", {"part": ["1", "2"]}, "give two durations"),
        ("at\n1\n", {"input_bytes": "2Mb"}, "b may mean bits or bytes"),
        ("at,estimate_s\n", {}, "a header but no rows"),
        ("at,n\n1,2", {"from": ""}, "line 2: the request has no origin"),
        ("at,n\n1,", {"columns": {"estimate_s": "2 * n"}}, "line 2: n is ''"),
        ("at,tokens\n1,2", {"columns": {"estimate_s": "2 * token"}}, "the column 'token'.*tokens"),
        ("at,n\n1,2", {"columns": {"estimate_s": "n * n"}}, "write a heading, or a sum"),
        ("at,n\n1,2", {"columns": {"estimate": "n"}}, "no column can give 'estimate'"),
        ("at\n1\n", {"count": 2, "rate_hz": 1}, "remove `count`"),
        ("at\n" + "1\n" * 1_001, {"load": 1_000}, "1,001,000 jobs, but a table may give 1 to"),
        ([1, 2], {}, "a list of dictionaries or a DataFrame"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_an_error_names_its_row_and_cause(table: Any, keys: dict[str, Any], message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        Replay(table, **keys)


def test_rows_from_python_are_kept_in_the_scenario() -> None:
    noon = datetime(2024, 5, 1, 12, tzinfo=UTC)
    rows = [
        {"at": noon, "estimate_s": timedelta(minutes=1), "gather": True},
        {"at": noon + timedelta(seconds=2), "estimate_s": np.float64(1.125), "gather": False},
    ]
    replay = Replay(rows, name="rows")
    assert replay.times == [0, 2]
    assert replay.values("estimate_s") == [60, 1.125]
    assert replay.values("gather") == [True, False]
    written = parse_scenario(to_toml(replay.scenario))
    assert (written.jobs, written.inline_files) == (
        replay.scenario.jobs,
        replay.scenario.inline_files,
    )


@pytest.mark.long
def test_a_simulation_replays_a_data_frame() -> None:
    pandas = pytest.importorskip("pandas")
    times = pandas.to_datetime(["2024-05-01 12:00:00", "2024-05-01 12:00:10"])
    frame = pandas.DataFrame({"estimate_s": [2, 4], "priority": [7, None]}, index=times)
    with Simulation(PAIR | {"jobs": [{"table": frame, "from": "g", "at": 5}]}) as mesh:
        mesh.run_for(18)
        assert [mesh.job(name).status for name in ("job-1", "job-2")] == ["completed", "running"]


@pytest.mark.long
def test_the_jobs_of_a_table_fetch_their_model_once() -> None:
    thin = {"cables": [{"between": ["g", "s"], "rate_bps": 8e6}]}
    entry = {"from": "g", "on": "s", "guardians": 1, "estimate_s": 1, "model_bytes": 4_000_000}
    with Simulation(PAIR | thin | {"jobs": [entry | {"table": [{"at": 5}] * 4}]}) as mesh:
        mesh.run_for(17)  # Four models would need 16 s.
        assert {mesh.job(f"job-{n}").status for n in range(1, 5)} == {"completed"}


def test_the_table_is_among_the_files_that_runs_and_sweeps_keep(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text("at\n1\n")
    (tmp_path / "s.toml").write_text('members = ["g"]\njobs = [{ table = "t.csv", from = "g" }]')
    assert files_of(open_scenario(str(tmp_path / "s.toml"))) == {"t.csv": b"at\n1\n"}


# --- traces as they are published ---------------------------------------------------------------


def test_rows_that_never_ran_are_left_out_and_counted() -> None:
    replay = Replay("at,estimate_s\n1,0.0\n2,3\n,-1\n4,00:00:00")
    assert replay.times == [2]
    assert "never ran, left out: 3 (first at line 2: `estimate_s` is 0)" in replay.warnings[0]


def test_a_run_time_may_be_the_difference_of_two_dates() -> None:
    table = "time,begin,end\n0,2024-05-01 12:00:00,2024-05-01 12:05:30\n1,2024-05-01 12:00:00,"
    assert Replay(table, columns={"estimate_s": "end - begin"}).values("estimate_s") == [330]


def test_columns_that_nobody_asked_for_refuse_nothing() -> None:
    table = "start,Model,id,priority,user,to,city\n1,chat,a,450,ann,x,Oz\n2,code,a,3,bo,y,Oz"
    replay = Replay(table, columns={"at": "start"})
    assert (replay.values("id"), replay.values("user")) == (["", ""], ["ann", "bo"])
    assert replay.warnings[:5] == [
        "t.csv: no column is taken for `place`, because the mesh has no 'Oz'",
        "t.csv: no column is taken for `to`, because the mesh has no 'x'",
        "t.csv: the column 'Model' is not taken for `model_bytes`, because it has 'chat' in line 2",
        "t.csv: the column 'id' is not taken for `id`, because its values are repeated",
        "t.csv: the column 'priority' is not taken for `priority`, because it has '450' in line 2",
    ]


def test_a_column_can_be_ignored_and_an_empty_input_has_one_byte() -> None:
    (job,) = Replay("at,to,input_bytes\n1,s,0", columns={"to": ""}).jobs
    assert (job.sink, job.input_bytes) == ("g", 1)


def test_json_lines_may_have_lists_and_differ_in_their_keys() -> None:
    table = '{"timestamp": 500, "hash_ids": [1, 2]}\n{"gpu_memory_mb": 4096, "timestamp": 1500}'
    replay = Replay(table, columns={"at": "0.001 * timestamp"})
    assert replay.times == [0.5, 1.5]
    assert replay.jobs[1].gpu_memory_mb == 4_096


def test_the_keys_of_a_scenario_take_durations_and_sizes() -> None:
    (job,) = Replay("at\n1\n", input_bytes="2MB", memory_mb="1G", deadline_s="00:05:30").jobs
    assert (job.input_bytes, job.memory_mb, job.deadline_s) == (2_000_000, 1_024, 330)


def test_another_format_is_named(tmp_path: Path) -> None:
    (tmp_path / "t").write_bytes(b"PAR1\x15\x04\x00")
    scenario = scenario_from_mapping(PAIR | {"jobs": [{"table": "t", "from": "g"}]})
    with pytest.raises(ScenarioError, match="is a Parquet file; save it as CSV"):
        covered_requests(scenario, tmp_path)


# --- the length of a run ------------------------------------------------------------------------


def opened(text: str) -> ScenarioFile:
    files = 'members = ["g"]\ninline_files = [["t", "at,tokens\\n0,5\\n4000,0\\n7200,5"]]\n'
    scenario = parse_scenario(files + text)
    return ScenarioFile(Path("s.toml"), text, scenario).with_scenario(scenario)


JOBS = 'jobs = [{ table = "t", from = "g", at = "100s", deadline_s = 20 }]'
INFER = 'timeline = [{ do = "infer", from = "g", last_token_within = "9s", %s }]'


@pytest.mark.parametrize(
    ("text", "duration", "requests"),
    [
        (JOBS, "7325s", 3),
        (JOBS.replace("20", '20, part = ["1h", "2h"]'), "525s", 1),
        (JOBS + '\ntimeline = [{ at = "3h", do = "kill", nodes = "g" }]', "10800s", 3),
        (INFER % 'table = "t"', "7214s", 2),
        (INFER % "tokens = 1, count = 101, rate_hz = 1", "114s", 101),
    ],
)
def test_without_a_duration_a_run_reaches_the_last_deadline(text, duration, requests) -> None:
    scenario = opened(text).scenario
    assert (scenario.duration, covered_requests(scenario, Path())) == (duration, requests)
    assert parse_scenario(to_toml(scenario)) == scenario


def test_the_default_duration_follows_overrides_and_a_given_one_stays() -> None:
    document = opened(JOBS)
    for change, duration, sample_every in (
        (("jobs[0].deadline_s", "1d"), "93705s", "2m"),
        (("jobs[0].part", '["0s", "1m"]'), "125s", "1s"),
        (("duration", "5m"), "5m", "1s"),
    ):
        changed = document.with_scenario(with_overrides(document.scenario, [change])).scenario
        assert (changed.duration, changed.sample_every) == (duration, sample_every)
    given = opened('duration = "60s"\n' + JOBS.replace("100s", "1s"))
    assert given.with_scenario(parse_scenario(to_toml(given.scenario))).scenario.duration == "60s"


def test_the_summary_has_the_span_the_rate_and_the_part() -> None:
    scenario = opened(JOBS.replace("20", '20, part = ["1h", "3h"]')).scenario
    assert table_summaries(scenario, Path()) == [
        "t: 2 requests in 0:53:20, or 0.000625 a second; "
        "only the part from 1h to 3h, with 2 of 3 rows"
    ]
