"""A job file, a command, the API and the simulator refuse the same jobs, each at its own key."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from meshd.base.intake.documents import format_toml
from meshd.cli.job_options import JobOptions
from meshd.client.options.program import ContainerOptions, job_keys
from meshd.host.jobfiles.read import read_job
from meshd.host.jobfiles.validate import job_faults
from protocols.bounds import INPUTS_MAX
from protocols.cid import cid_of
from protocols.errors import InputError
from protocols.jobspec import JobSpec
from protocols.types import NodeId
from sim.scenario.actions import Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario
from sim.scenario.workload import modelled_job


def scenario_refusal(keys: dict[str, Any]) -> str:
    """Return the error of a scenario's job, which must name the line of the last key."""
    head = dict.fromkeys(("name", "question", "method", "expectation"), "a?") | {"members": ["a"]}
    size = {} if "shards" in keys else {"shards": 1}
    text = format_toml(head | {"duration": "1s", "jobs": [{"from": "a", "to": "a"} | size | keys]})
    with pytest.raises(ScenarioError, match=f"^line {len(text.splitlines())}: ") as caught:
        parse_scenario(text)
    return caught.value.message


@pytest.mark.parametrize(
    "keys",
    [
        {"verify": "dup", "speculate": True},
        {"verify": "dup", "limits": {"checkpoint_s": 1}},
        {"publish_copies": 2},
        {"publish": "tiles/*"},
    ],
)
def test_a_file_and_a_scenario_get_the_daemon_s_error(keys: dict[str, Any], tmp_path: Path) -> None:
    raw = {"name": "a", "kind": "command", "shards": [{"command": ["true"]}]}
    (fault,) = job_faults(msgspec.convert(raw | keys, JobSpec))
    text = format_toml({"command": ["true"]} | keys)
    (tmp_path / "job.toml").write_text(text)
    with pytest.raises(InputError) as caught:
        read_job(tmp_path / "job.toml")
    assert caught.value.message.endswith(f"line {len(text.splitlines())}: {fault.message}")
    flat = {key: keys[key] for key in keys if key != "limits"} | keys.get("limits", {})
    assert fault.message in scenario_refusal(flat)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"shards": INPUTS_MAX + 1, "gather": True}, f"the limit is {INPUTS_MAX}"),
        ({"shards": 4_000, "verify": "vote:3"}, "12000 shard runs"),
        ({"stages": 2, "shards": 5_001}, "10,002 shards"),
        ({"name": "n" * 129}, "length <= 128"),
        ({"checkpoint_s": 1e6}, "<= 86400"),
    ],
)
def test_a_scenario_keeps_a_daemon_s_limits(keys: dict[str, Any], message: str) -> None:
    assert message in scenario_refusal(keys)


def test_a_job_that_no_file_describes_is_checked_when_it_is_built() -> None:
    submit = Submit(source="a", sink="a", shards=1, verify="dup", speculate=True)
    with pytest.raises(ScenarioError, match="speculate"):
        modelled_job(submit, NodeId("a"), [cid_of(b"")], cid_of(b""))


def test_a_command_names_its_options() -> None:
    with pytest.raises(InputError, match="--publish-copies needs a prefix in --publish"):
        job_keys(JobOptions(publish_copies=2))
    with pytest.raises(InputError, match=r"--shm-size applies only .* add --image"):
        job_keys(ContainerOptions(shm_size="1G"))


def test_faults_keep_the_error_codes_of_earlier_releases(tmp_path: Path) -> None:
    options = job_keys(JobOptions(publish="tiles/*"))
    for keys, code in (({"tolerance": 0.001}, "bad-job"), (options, "bad-job-file")):
        (tmp_path / "job.json").write_bytes(msgspec.json.encode({"command": ["true"]} | keys))
        with pytest.raises(InputError) as caught:
            read_job(tmp_path / "job.json")
        assert caught.value.code == code
