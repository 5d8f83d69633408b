"""Tests of durations and sizes: alone, in settings and in job files."""

from pathlib import Path

import pytest

from meshd.base.units import TEXT_LENGTH_MAX, parse_bytes, parse_mebibytes, parse_seconds
from meshd.cli.config import remember
from meshd.host.config import load_config, read_settings
from meshd.host.jobfiles.read import read_job
from protocols.errors import InputError
from tests.docs.markdown_tables import with_units


def test_durations_have_their_everyday_values() -> None:
    seconds = {"1us": 1e-6, "1\u00b5s": 1e-6, "5MS": 0.005, "6m": 360, ".5h": 1_800}
    seconds |= {"1H30M": 5_400, "5M30S": 330, "1 hour 30 min": 5_400}
    days = {"30 days": 30, "30\u00a0Days": 30, "2w": 14, "6mo": 180, "1y": 365}
    seconds |= {text: count * 86_400 for text, count in days.items()}
    assert {text: parse_seconds(text) for text in seconds} == seconds


@pytest.mark.parametrize("text", ["6M", "6 M", "1y6M", "1y6m", "6M2d"])
def test_an_ambiguous_duration_is_refused_with_both_readings(text: str) -> None:
    with pytest.raises(InputError, match="6min for minutes, or 6mo for months"):
        parse_seconds(text)


@pytest.mark.parametrize(
    "text", ["1,5m", "1 500m", "1.2.3m", "1h.30m", "1m30", "9" * TEXT_LENGTH_MAX + "m"]
)
def test_a_doubtful_number_is_refused(text: str) -> None:
    for parse in (parse_seconds, parse_bytes, parse_mebibytes):
        with pytest.raises(InputError):
            parse(text)


@pytest.mark.parametrize(
    ("text", "amount", "limit_mb"),
    [("2", 2, 2), ("2B", 2, 1), ("100kB", 10**5, 1), ("2G", 2 << 30, 2_048), ("2GB", 2e9, 2_048)],
)
def test_amounts_and_limits_take_the_same_spellings(text: str, amount: int, limit_mb: int) -> None:
    assert (parse_bytes(text), parse_mebibytes(text)) == (amount, limit_mb)


def test_an_ambiguous_flag_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="files_max_age: '6M' is ambiguous"):
        load_config(tmp_path, {"files_max_age": "6M"}, {})


def test_a_stored_ambiguous_setting_warns_and_deletes_nothing_early(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    stored = 'files_max_age = "6M"\npass_tolerance = "3M"\nlink = "acquisition=1M"\n'
    (tmp_path / "config.toml").write_text(stored)
    config = load_config(tmp_path, {}, {"MESHD_RESULTS_MAX_AGE": "1440M"})
    assert (config.files_max_age, config.results_max_age) == ("180d", "36500d")
    assert (config.pass_tolerance, config.link) == ("3m", ("acquisition=1m",))
    assert "line 1: files_max_age: '6M' is ambiguous" in capsys.readouterr().err


def test_durations_and_sizes_are_saved_as_written(tmp_path: Path) -> None:
    cases = {
        "files_max_age": ("6 months", "6 months"),
        "pass_tolerance": ("1us", "1us"),
        "memory": ("65536kB", "65536kB"),
        "blobs_max_mb": ("2G", 2_048),
        "link": (["acquisition=15 sec"], ["acquisition=15 sec"]),
    }
    flags = {key: given for key, (given, _) in cases.items()}
    remember(tmp_path, load_config(tmp_path, flags, {}), flags)
    assert read_settings(tmp_path) == {key: saved for key, (_, saved) in cases.items()}
    assert load_config(tmp_path, {}, {}) == load_config(tmp_path, flags, {})


@pytest.mark.parametrize("table", ["", "[stages.first]"])
def test_a_job_with_units_equals_the_job_with_numbers(tmp_path: Path, table: str) -> None:
    text = (
        'deadline_s = {}\n{}\ncommand = ["sleep", "2h"]\nshards = 2\nestimate_s = [1, {}]\n'
        "output_bytes = {}\nlimits.memory_mb = {}\n"
    )
    path = tmp_path / "job.toml"
    path.write_text(text.format(7_200, table, 0.5, 100_000, 2_048))
    expected = read_job(path)
    path.write_text(text.format('"2h"', table, '"500ms"', '"100kB"', '"2G"'))
    assert read_job(path) == expected


def test_each_wrong_unit_of_a_job_is_reported_once_with_its_line(tmp_path: Path) -> None:
    path = tmp_path / "job.toml"
    path.write_text('command = ["true"]\ndeadline_s = "2M"\nlimits.memory_mb = "2h"\n')
    with pytest.raises(InputError) as caught:
        read_job(path)
    first, second = caught.value.message.splitlines()
    assert "line 2: deadline_s: '2M' is ambiguous" in first
    assert "line 3: limits.memory_mb: '2h' is not a size" in second


def test_the_manual_writes_large_sizes_in_large_units() -> None:
    written = [with_units(size, "bytes") for size in (10**15, 1 << 40, 65_536)]
    assert written == ["1 PB", "1 TiB", "64 KiB"]
