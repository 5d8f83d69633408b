"""The status and the Prometheus metrics of a daemon's GPUs, from their latest readings."""

from collections.abc import Callable, Iterator, Sequence

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from meshd.daemon.api.schema.gpus import GpuStatus
from meshd.host.workers.gpus.lender import GpuState


def gpu_statuses(states: Sequence[GpuState]) -> list[GpuStatus]:
    """Describe each GPU for the daemon's status."""
    return [
        GpuStatus(
            index=state.gpu.number,
            uuid=state.gpu.uuid,
            name=state.gpu.name,
            memory_mb=state.gpu.memory_mb,
            used_mb=state.reading.used_mb,
            utilization=state.reading.utilization,
            power_w=state.reading.power_w,
            temperature_c=state.reading.temperature_c,
            runs=len(state.loans),
            fault=state.fault,
        )
        for state in states
    ]


def gpu_metrics(states: Sequence[GpuState]) -> Iterator[Metric]:
    """Yield the metrics of the GPUs, of which a node without any has none."""
    if not states:
        return
    energy = CounterMetricFamily(
        "meshd_gpu_energy_joules",
        "Energy that each GPU has used since the daemon started, by its own meter.",
        labels=("gpu",),
    )
    for state in states:
        if state.energy.total_j is not None:
            energy.add_metric((state.gpu.uuid,), state.energy.total_j)
    yield energy
    yield from _gauges(states)


def _gauges(states: Sequence[GpuState]) -> Iterator[Metric]:
    def labelled(
        name: str, about: str, label: str, value_of: Callable[[GpuState], float | None]
    ) -> Metric:
        family = GaugeMetricFamily(name, about, labels=(label,))
        for state in states:
            if (value := value_of(state)) is not None:
                family.add_metric((state.gpu.uuid,), value)
        return family

    yield labelled(
        "meshd_gpu_healthy",
        "1 if a GPU works, and 0 while the node has withdrawn it. The label is its UUID.",
        "gpu",
        lambda state: not state.fault,
    )
    yield labelled(
        "meshd_gpu_memory_bytes",
        "Memory of each GPU.",
        "gpu",
        lambda state: state.gpu.memory_mb << 20,
    )
    yield labelled(
        "meshd_gpu_memory_used_bytes",
        "Memory that all programs together hold on each GPU.",
        "gpu",
        lambda state: state.reading.used_mb and state.reading.used_mb << 20,
    )
    yield labelled(
        "meshd_gpu_utilization",
        "Share of the time, from 0 to 1, in which each GPU runs a kernel.",
        "gpu",
        lambda state: state.reading.utilization,
    )
    yield labelled(
        "meshd_gpu_power_watts",
        "Power that each GPU draws.",
        "gpu",
        lambda state: state.reading.power_w,
    )
    yield labelled(
        "meshd_gpu_temperature_celsius",
        "Temperature of each GPU.",
        "gpu",
        lambda state: state.reading.temperature_c,
    )
