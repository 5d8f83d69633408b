"""Tests the keys that ask for GPUs, and the memory limit that follows from them."""

from pathlib import Path

import msgspec
import pytest

from meshd.base.intake.documents import ParsedDocument
from meshd.client import Job, Limits
from meshd.client.executor_options import worker_job
from meshd.client.function_job import build_function_job
from meshd.client.resident_program import build_resident
from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.service_settings import carry_over
from meshd.scheduler.residents.changes import dropped_settings
from protocols.errors import InputError
from protocols.gpus import GpuDemand
from protocols.jobspec import JobSpec


def command(**limits):
    document = ParsedDocument({"command": ["true"], "limits": limits})
    return build(check_job(document, Path(), "the job", "job")).spec


def function(**limits):
    return build_function_job(Job(function=abs, items=[1], limits=Limits(**limits)), Path()).spec


def worker(**limits):
    return worker_job(limits).spec


def resident(**limits):
    return build_resident(None, "probe", ["true"], ["a"], limits, print).spec


def sizes_of(spec):
    limits = msgspec.convert(spec["limits"], Limits)
    return limits.gpu_demand, limits.memory_mb, limits.reservation_mb


@pytest.mark.parametrize("work", [command, function, worker, resident])
@pytest.mark.parametrize(
    ("limits", "sizes"),
    [
        ({"gpus": 2}, (GpuDemand(2), 4_096, 0)),
        ({"gpu_memory_mb": 20_000}, (GpuDemand(1, 20_000), 4_096, 0)),
        ({"gpus": 1, "memory_mb": 900}, (GpuDemand(1), 900, 900)),
    ],
)
def test_a_gpu_raises_only_the_default_memory_limit(work, limits, sizes):
    assert sizes_of(work(**limits)) == sizes


def test_a_job_without_gpus_has_no_key_for_them():
    assert not [key for key in command()["limits"] if "gpu" in key]


@pytest.mark.parametrize(
    ("limits", "cause"),
    [
        ({"gpus": 2, "gpu_memory_mb": 100}, "is a part of one GPU"),
        ({"gpus": 0}, "limits.gpus"),
        ({"gpus": 0.5}, "limits.gpus"),
    ],
)
def test_a_demand_that_cannot_be_met_is_refused(limits, cause):
    with pytest.raises(InputError, match=cause):
        command(**limits)


@pytest.mark.parametrize(
    ("old", "new", "reset", "sizes"),
    [
        ({}, {"gpus": 1}, (), (GpuDemand(1), 4_096, 0)),
        ({"gpus": 1}, {}, (), (GpuDemand(1), 4_096, 0)),
        ({"memory_mb": 9_000}, {"gpus": 1}, (), (GpuDemand(1), 9_000, 9_000)),
        ({"gpus": 2}, {"gpu_memory_mb": 50}, (), (GpuDemand(1, 50), 4_096, 0)),
        ({"gpu_memory_mb": 50}, {"gpus": 1}, (), (GpuDemand(1), 4_096, 0)),
        ({"gpus": 1}, {}, ("limits.gpus",), (GpuDemand(), 512, 0)),
        ({"gpus": 1, "memory_mb": 99}, {}, ("limits.memory_mb",), (GpuDemand(1), 4_096, 0)),
    ],
)
def test_an_update_of_a_service_keeps_what_its_user_chose(old, new, reset, sizes):
    assert sizes_of(carry_over(command(**old), command(**new), reset)) == sizes


@pytest.mark.parametrize(("new", "dropped"), [({"gpu_memory_mb": 50}, []), ({}, ["the GPUs"])])
def test_an_update_drops_the_gpus_only_if_no_part_replaces_them(new, dropped):
    versions = (msgspec.convert(command(**limits), JobSpec) for limits in ({"gpus": 1}, new))
    assert list(dropped_settings(*versions)) == dropped
