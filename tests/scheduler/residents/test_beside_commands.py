"""No node but a program's present origin can run a command beside it, or borrow that right."""

from dataclasses import replace as with_fields

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from meshd.core import JobSubmitted
from meshd.core.job_requests import JobSubmission
from meshd.scheduler.jobs.coordinator.split import can_split
from meshd.scheduler.jobs.holder.beside import COMMANDS_MAX, RECENT_NS
from meshd.scheduler.jobs.replicated_rows import JOB_KEY, RecordCheck
from meshd.scheduler.jobs.states import JobRow, JobStatus, encode_job_row
from meshd.scheduler.placement.job_keys import beside_faults
from protocols.errors import MeshError
from protocols.features import OLDEST_PEER
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import SECOND
from tests.scheduler.residents.resident_fleet import Fleet, running

COMMAND = JobSpec(
    "exec",
    "command",
    (ShardSpec(command=("true",)),),
    placement=PlacementSpec(nodes=("b",)),
    estimate_s=100,
    limits=Limits(wall_s=600),
    guardians=1,
    retries=0,
    beside="fire",
)


def command_for(fleet: Fleet) -> bytes:
    placement = PlacementSpec(nodes=(fleet.world.host("b").id,))
    return msgpack.encode(replace(COMMAND, placement=placement))


def coordinate(fleet: Fleet, at: str, job: str):
    """Make a node coordinate a command without its admission control, and return the job's row."""
    fleet.world.inject(fleet.world.host(at), JobSubmitted(job, command_for(fleet)))
    fleet.wait(1)
    return fleet.world.node(at).scheduler.coordinator.find(job).row


def runs_on_b(fleet: Fleet) -> list[str]:
    held = fleet.world.node("b").scheduler.runner.held.values()
    return [shard.offer.job for shard in held if shard.state == "running"]


def test_a_peer_is_refused_at_once() -> None:
    fleet = running()
    row = coordinate(fleet, "c", "foreign")
    assert (row.status, row.code) == (JobStatus.FAILED, "unknown-resident")
    coordinate(fleet, "a", "own")
    assert runs_on_b(fleet) == ["own"]


def test_a_takeover_stops_the_command_of_the_old_origin_and_refuses_its_next() -> None:
    fleet = running()
    coordinate(fleet, "a", "before")
    fleet.start(at="c", on="b", text="from c", takes_over=True)
    fleet.wait(5)
    assert runs_on_b(fleet) == []
    assert fleet.world.node("a").scheduler.coordinator.find("before").row.code == "unknown-resident"
    assert coordinate(fleet, "a", "after").code == "unknown-resident"
    coordinate(fleet, "c", "new")
    assert runs_on_b(fleet) == ["new"]


def test_no_node_guards_or_hosts_a_command_for_another() -> None:
    plain = JobSpec("plain", "command", COMMAND.shards)
    for spec, is_allowed in ((plain, True), (replace(plain, beside="fire"), False)):
        record = {f"{JOB_KEY}0": encode_job_row(JobRow(spec, 0))}
        assert (not RecordCheck().faults({}, record)) is is_allowed
        assert can_split(spec) is is_allowed


@pytest.mark.parametrize(
    "change",
    [
        {"guardians": 3},
        {"retries": 1},
        {"shards": COMMAND.shards * 2},
        {"placement": PlacementSpec()},
        {"publish": "out"},
        {"verify": "dup"},
        {"inline_blobs": (b"no file has this content",)},
    ],
)
def test_a_command_is_one_plain_shard_on_one_node(change) -> None:
    assert not any(beside_faults(COMMAND))
    assert any(beside_faults(replace(COMMAND, **change)))


def test_a_node_that_is_too_old_is_refused_by_name() -> None:
    fleet = running()
    host = fleet.world.host("b")
    features = tuple(name for name in host.config.features if name != OLDEST_PEER)
    host.config = with_fields(host.config, features=features)
    fleet.reboot("b")
    fleet.wait(60)
    with pytest.raises(MeshError, match=r"b: its release of meshd is older than 0\.11\.0"):
        fleet.ask(JobSubmission("mend", command_for(fleet)))


def test_forgotten_commands_hold_up_a_repair_only_briefly() -> None:
    fleet = running()
    for number in range(COMMANDS_MAX):
        coordinate(fleet, "a", f"forgotten-{number}")
    coordinate(fleet, "a", "repair")
    assert "repair" not in runs_on_b(fleet)
    fleet.wait(2 * RECENT_NS / SECOND)
    assert len(runs_on_b(fleet)) == COMMANDS_MAX + 1


def test_old_commands_have_a_limit_too(monkeypatch) -> None:
    monkeypatch.setattr("meshd.scheduler.jobs.holder.beside.ALL_COMMANDS_MAX", 1)
    fleet = running()
    coordinate(fleet, "a", "first")
    coordinate(fleet, "a", "second")
    fleet.wait(2 * RECENT_NS / SECOND)
    assert runs_on_b(fleet) == ["first"]
