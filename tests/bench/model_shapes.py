"""Measures the memory that `meshd model serve` and the replicas need for large models.

The weights are sparse files of zeros. The run takes 18 GB of disk and 11 GB of memory, and needs
Linux, whose `/proc` tells a process's own memory from the pages of the files that it maps.
"""

import json
import math
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil
from rich.console import Console
from rich.table import Table

from meshd.apps.serving.models.architecture import read_config
from tests.apps.serving.tiny_decoders import LLAMA_8B, QWEN_7B, write_tokenizer
from tests.bench.measure import measure_process

SHAPES = {"Llama 3.1 8B": LLAMA_8B, "Qwen2.5 7B": QWEN_7B}
"""The configuration of each measured shape."""

COLUMNS = ("stages", "prepare: CPU (s)", "prepare: peak (MB)", "largest replica (MB)", "all (MB)")
"""The titles of the figures that `measure` returns."""


def show(console: Console) -> None:
    """Serve each shape with default options on one daemon, and print the peaks of memory."""
    table = Table("shape", box=None)
    for title in COLUMNS:
        table.add_column(title, justify="right")
    for name, config in SHAPES.items():
        table.add_row(name, *(f"{figure:,.0f}" for figure in measure(config)))
    console.print(table)


def measure(config: dict[str, Any]) -> list[float]:
    """Serve a shape, ask it for two tokens, and return the figures of `COLUMNS`."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        folder = _write_sparse(Path(name, "model"), config)

        def meshd(*arguments: Any) -> list[Any]:
            return [sys.executable, "-m", "meshd.cli", *arguments, "--home", Path(name, "home")]

        started = subprocess.check_output(meshd("up", "--detach", "--json"))
        daemon = psutil.Process(json.loads(started)["pid"])
        try:
            peaks: dict[int, float] = {}
            with ThreadPoolExecutor(1) as thread:
                serve = thread.submit(
                    measure_process, *meshd("model", "serve", folder, "--json")[1:]
                )
                while not serve.done():
                    for worker in daemon.children(recursive=True):
                        peaks[worker.pid] = max(peaks.get(worker.pid, 0), _private_mb(worker))
                    time.sleep(0.2)
            prepare = serve.result()
            ask = meshd("model", "infer", "model", "--prompt", "w1", "--max-tokens", "2", "--json")
            stages = len(json.loads(subprocess.check_output(ask))["meshd"]["route"])
        finally:
            subprocess.run(meshd("down"), check=False, stdout=subprocess.DEVNULL)
    return [stages, prepare.cpu_s, prepare.peak_mb, max(peaks.values()), sum(peaks.values())]


def _private_mb(process: psutil.Process) -> float:
    """Return a process's resident memory without mapped files, or 0 if it has ended."""
    try:
        memory = process.memory_info()
    except psutil.Error:
        return 0
    return float(memory.rss - memory.shared) / 1e6


def _write_sparse(folder: Path, config: dict[str, Any]) -> Path:
    """Write a model of zeros. The first weight of each tensor differs, so no two stages match."""
    write_tokenizer(folder, None, {"config": config})
    table = {}
    end = 0
    for name, shape in read_config(folder).shapes().items():
        table[name] = {"dtype": "BF16", "shape": shape}
        table[name]["data_offsets"] = end, end + 2 * math.prod(shape)
        end += 2 * math.prod(shape)
    header = json.dumps(table).encode()
    header += b" " * (-len(header) % 8)
    with (folder / "model.safetensors").open("wb") as file:
        start = file.write(len(header).to_bytes(8, "little") + header)
        for number, tensor in enumerate(table.values()):
            file.seek(start + tensor["data_offsets"][0])
            file.write((0x3C00 + number).to_bytes(2, "little"))
        file.truncate(start + end)
    return folder
