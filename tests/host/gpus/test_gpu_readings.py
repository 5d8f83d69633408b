"""The rules that choose GPUs, judge their readings and advise a program that has none."""

from types import SimpleNamespace

import pytest

from meshd.host.config import check_settings
from meshd.host.workers.child.limits import GpuMemoryError
from meshd.host.workers.child.onnx import run_session
from meshd.host.workers.gpus.devices import Gpu, choose_gpus
from meshd.host.workers.gpus.readings import (
    EnergyCount,
    GpuMeter,
    GpuProcess,
    GpuReading,
    hardware_fault,
    memory_fault,
)
from meshd.host.workers.sandbox.advice import sandbox_advice
from protocols.errors import InputError
from protocols.gpus import GpuUse

SMALL = Gpu(0, "GPU-aa11", "small", 8_192, "nvidia3", "/lib", True)
LARGE = Gpu(1, "GPU-bb22", "large", 140_000, "nvidia0", "/lib", True)
DAEMON = 100


@pytest.mark.parametrize(
    ("names", "chosen"),
    [
        (None, (SMALL, LARGE)),
        ("all", (SMALL, LARGE)),
        ("none", ()),
        ("", ()),
        ("-1", ()),
        ("0", (SMALL,)),
        ("GPU-bb", (LARGE,)),
        ("1, GPU-aa11,1", (SMALL, LARGE)),
    ],
)
def test_gpus_are_chosen_by_index_or_by_the_start_of_a_uuid(names, chosen) -> None:
    assert choose_gpus((SMALL, LARGE), names) == chosen


@pytest.mark.parametrize("setting", ["", "two", "0,", "none,0", "/dev/nvidia0"])
def test_a_malformed_list_of_gpus_is_refused(setting: str) -> None:
    with pytest.raises(InputError, match="gpus must be all, none, or UUIDs"):
        check_settings({"gpus": setting})


def test_only_new_uncorrected_errors_are_a_fault() -> None:
    reading = GpuReading(uncorrected_errors=3)
    assert [bool(hardware_fault(reading, known)) for known in (None, 2, 3, 4)] == [0, 1, 0, 0]
    assert hardware_fault(GpuReading("lost"), 3) == "lost"


@pytest.mark.parametrize(
    ("gpu", "used_mb", "is_fault"),
    [(SMALL, 1_024, False), (SMALL, 1_025, True), (LARGE, 7_000, False), (LARGE, 7_001, True)],
)
def test_an_idle_gpu_tolerates_a_desktop(gpu: Gpu, used_mb: int, is_fault: bool) -> None:
    assert bool(memory_fault(gpu, GpuReading(used_mb=used_mb), DAEMON, is_in_use=False)) == is_fault


@pytest.mark.parametrize(
    ("lineage", "has_ids", "is_fault"),
    [
        ((7, DAEMON, 1), True, False),
        ((7, 1), True, True),
        ((), True, False),
        ((7, 1), False, False),
    ],
)
def test_on_a_lent_gpu_only_a_known_stranger_is_a_fault(lineage, has_ids, is_fault) -> None:
    reading = GpuReading(used_mb=4_000, processes=(GpuProcess(4_000, lineage),))
    gpu = SMALL._replace(has_process_ids=has_ids)
    assert bool(memory_fault(gpu, reading, DAEMON, is_in_use=True)) == is_fault


def test_a_part_gets_its_own_memory_and_its_share_of_the_energy() -> None:
    meter = GpuMeter({0: GpuReading(energy_j=100.0, utilization=1.0)}, 0.25)
    held = (GpuProcess(300, (8, 7)), GpuProcess(200, (7,)), GpuProcess(900, (9,)))
    meter.add(0, GpuReading("", 1_400, held, 0.8, 75.0, 60, 120.0), 7)
    meter.add(0, GpuReading("", 900, held[2:], 0.2, 75.0, 50, 140.0), 7)
    assert meter.use() == GpuUse(1, 10.0, 500, 0.5, 60)


def test_a_figure_that_one_gpu_lacks_is_not_invented() -> None:
    meter = GpuMeter({0: GpuReading(energy_j=1.0), 1: GpuReading()}, None)
    meter.add(0, GpuReading(used_mb=700, energy_j=2.0), 7)
    assert meter.use() == GpuUse(2, memory_mb=700)


def test_the_sum_of_energy_never_falls() -> None:
    count = EnergyCount()
    for energy_j in (50.0, 60.0, None, 1.0, 3.0):
        count = count.after(GpuReading(energy_j=energy_j))
    assert count.total_j == 12.0


@pytest.mark.parametrize(
    "error",
    [
        "RuntimeError: No CUDA GPUs are available",
        "RuntimeError: Found no NVIDIA driver on your system.",
        "cudaErrorNoDevice: no CUDA-capable device is detected",
        "failed call to cuInit: CUDA_ERROR_NO_DEVICE",
        "OSError: libcuda.so.1: cannot open shared object file: No such file or directory",
        "AssertionError: CUDA is not available",
        "cat: /dev/nvidia0: No such file or directory",
    ],
)
def test_a_program_that_has_looked_for_a_gpu_is_told_of_the_option(error: str) -> None:
    assert "--gpus 1" in sandbox_advice(error, None)
    assert sandbox_advice(error, None, has_gpu=True) == ""
    assert sandbox_advice("no space left on device", None) == ""


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        ("CUDA failure 2: out of memory ; GPU=0", GpuMemoryError),
        ("BFCArena Failed to allocate memory for requested buffer of size 8", GpuMemoryError),
        ("std::bad_alloc", MemoryError),
    ],
)
def test_a_model_that_fills_its_gpu_is_told_from_one_that_fills_its_node(error, kind) -> None:
    def run(*_: object) -> None:
        raise RuntimeError(error)

    with pytest.raises(MemoryError) as raised:
        run_session(SimpleNamespace(run=run), {})
    assert raised.type is kind
