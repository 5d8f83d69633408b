"""The phrases in which commands describe GPUs and their measurements."""

from collections.abc import Callable
from functools import partial
from typing import Any

from meshd.cli.output import Columns, format_count, format_energy

_Formats = dict[str, Callable[[Any], str]]

_RECEIPT: _Formats = {
    "gpus": partial(format_count, noun="GPU"),
    "gpu_memory_mb": "{:,} MB".format,
    "gpu_utilization": "{:.0%} busy".format,
    "gpu_temperature_c": "{} C".format,
    "gpu_energy_j": format_energy,
}
"""The format of each figure that a receipt has for the GPUs of its run."""

_READING: _Formats = {
    "runs": partial(format_count, noun="run"),
    "used_mb": "{:,} MB used".format,
    "utilization": "{:.0%} busy".format,
    "power_w": "{:.0f} W".format,
    "temperature_c": "{} C".format,
}
"""The format of each figure in the status of a daemon's own GPU."""


def gpu_column(nodes: list[dict[str, Any]]) -> Columns:
    """Return the column of the nodes' GPUs and their memory, or no column if none has a GPU."""
    return {"GPUS": _gpus} if any(map(_gpus, nodes)) else {}


def _gpus(node: dict[str, Any]) -> str | None:
    healthy = node.get("gpus") and f"{node['gpus']} x {node['gpu_memory_mb']:,} MB"
    withdrawn = node.get("gpus_withdrawn") and f"{node['gpus_withdrawn']} withdrawn"
    return ", ".join(filter(None, (healthy, withdrawn))) or None


def gpu_use_column(receipts: list[dict[str, Any]]) -> Columns:
    """Return the column of what each run's GPUs have measured, or none if no run had a GPU."""
    if not any(receipt.get("gpus") for receipt in receipts):
        return {}
    return {"GPUS": lambda receipt: _figures(receipt, _RECEIPT) if receipt["gpus"] else None}


def own_gpus(status: dict[str, Any]) -> list[tuple[str, str]]:
    """Return a label and a description for each GPU in the status of a daemon."""
    rows = []
    for gpu in status.get("gpus", ()):
        state = f"withdrawn: {gpu['fault']}" if gpu["fault"] else _figures(gpu, _READING)
        rows.append((f"gpu {gpu['index']}", f"{gpu['name']}, {gpu['memory_mb']:,} MB; {state}"))
    return rows


def _figures(record: dict[str, Any], formats: _Formats) -> str:
    return ", ".join(show(record[key]) for key, show in formats.items() if record[key] is not None)
