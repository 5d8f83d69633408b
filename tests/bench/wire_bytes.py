"""Counts the bytes that everyday work sends between two real daemons, beside rsync and zstd.

The count is the TCP payload in both directions, so it includes the order, Noise and yamux. Daemon
n0 stands for the ground and gives the orders, and n1 runs the work.
"""

import gzip
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib.metadata import distribution
from pathlib import Path
from statistics import geometric_mean
from typing import Any, NamedTuple

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.client import Job, Mesh, Placement
from meshd.host.adapters.terminal import working
from tests.bench.line import Line, line
from tests.bench.measure import ROOT
from tests.bench.transfer_cost import peak_mib
from tests.bench.transfers import slowly_joined
from tests.cli.conftest import meshd
from tests.host.images import image_builder
from tests.patience import until

THIN_MBPS = 0.5
"""Rate of the link for most rows. Daemons measure such a link when it opens."""

SLOW_MBPS = 10
"""Rate of the link for the large inputs. Daemons learn this rate from their transfers."""

RTT_MS = 40
"""Round-trip time of the emulated links."""

PROBING_S = 80
"""Time after which daemons no longer send probes to measure a new thin link."""

ORDER_BYTES = 3_000
"""Allowance for a job or an order, which rsync does not send."""

WHEELS = {"Pygments": ("2.20.0", "2.21.0"), "NumPy": ("2.4.1", "2.4.2")}
"""Two consecutive releases of each package."""

WEIGHTS_MB = 2_000
"""Size of the large file."""


class Work(NamedTuple):
    """A row of the table."""

    what: str
    send: Callable[[Path], object]
    """Makes meshd send a version, and returns once that has arrived."""
    new: Path
    old: Path | None = None
    has_goal: bool = True


class Pair:
    """Two daemons, and the count of the bytes on their link."""

    def __init__(self, mesh: Line) -> None:
        self.ground = Mesh(mesh.home(0))
        self.satellite = Mesh(mesh.home(1))
        self.ground_home = mesh.home(0)
        self.pieces: list[int] = []
        self._opened_at = time.monotonic()

    def settle(self, probing_s: float) -> None:
        """Wait until earlier work has died down, and the link is as old as `probing_s`."""
        time.sleep(max(10.0, self._opened_at + probing_s - time.monotonic()))

    def count(self, work: Callable[[], object]) -> int:
        """Return the bytes that cross the link during some work and the next two seconds."""
        first = len(self.pieces)
        work()
        time.sleep(2)
        return sum(self.pieces[first:])

    def run(self, *command: str, folder: Path | None = None, **options: Any) -> bytes:
        """Run a job on the satellite, and return its output."""
        return self.ground.run(_job(*command, **options), folder=folder)[0]


def _job(*command: str, **options: Any) -> Job:
    there = Placement(nodes=("n1",))
    return Job(command=command, placement=there, guardians=1, deadline_s=600, **options)


@contextmanager
def _linked(mesh: Line, mbps: float) -> Iterator[Pair]:
    pair = Pair(mesh)
    with slowly_joined(mesh, mbps, RTT_MS, pair.pieces.append):
        yield pair


def _output(*words: str | Path) -> bytes:
    return subprocess.run(words, check=True, stdout=subprocess.PIPE).stdout


# --- the work -----------------------------------------------------------------------------------


def _project(folder: Path, comment: str = "") -> Path:
    """Copy the source of NetworkX, and add a comment to the middle line of its middle file."""
    source = str(distribution("networkx").locate_file("networkx"))
    shutil.copytree(source, folder / "app", ignore=shutil.ignore_patterns("__pycache__", "tests"))
    if comment:
        files = sorted(path for path in folder.rglob("*.py") if path.stat().st_size)
        lines = files[len(files) // 2].read_text().splitlines()
        lines[len(lines) // 2] += f"  # {comment}"
        files[len(files) // 2].write_text("\n".join(lines) + "\n")
    return folder


def tar_of_folder(folder: Path) -> bytes:
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    members = (image_builder.file(str(p.relative_to(folder)), p.read_bytes()) for p in files)
    return image_builder.tar_of(*members)


class _GzipLayer(image_builder.BuiltLayer):
    """A layer at gzip's default level, as Docker writes it."""

    @property
    def data(self) -> bytes:
        return gzip.compress(self.tar, 6, mtime=0)


def image_with(tar: bytes, path: Path) -> Path:
    """Write an image that has BusyBox and one further layer, which has gzip."""
    layers = image_builder.busybox_layer(), _GzipLayer(tar)
    return image_builder.write_archive(path, image_builder.Image(layers))


def downloaded_wheels(inputs: Path, name: str) -> list[Path]:
    """Download the two versions of a package in `WHEELS`."""
    pip = sys.executable, "-m", "pip", "download", "-qq", "--no-deps", "--only-binary=:all:"
    for version in WHEELS[name]:
        _output(*pip, "-d", inputs / name / version, f"{name}=={version}")
    return [next((inputs / name / version).iterdir()) for version in WHEELS[name]]


def _changed_lines(pair: Pair, inputs: Path) -> Iterator[Work]:
    def job(folder: Path) -> None:
        pair.run("true", files=["app"], folder=folder)

    def resident(folder: Path) -> None:
        order = partial(pair.ground.start_resident, on=["n1"])
        order = order if folder == old else pair.ground.update_resident
        summary = order("p", ["sleep", "3600"], files=["app"], folder=folder, healthy_after_s=1)
        wanted = {"state": "running", "version": summary["version"]}
        until(lambda: wanted.items() <= pair.ground.resident("p")["nodes"][0].items(), 600)

    def image(layer: Path) -> None:
        archive = image_with(gzip.decompress(layer.read_bytes()), inputs / "image.tar")
        pair.run("/bin/true", image=str(archive))

    old = _project(inputs / "old")
    yield Work("a job's folder, one line changed", job, _project(inputs / "a", "Job."), old)
    yield Work("the same in a resident program", resident, _project(inputs / "b", "Program."), old)
    for name, folder in (("old.gz", old), ("new.gz", _project(inputs / "c", "Image."))):
        (inputs / name).write_bytes(_GzipLayer(tar_of_folder(folder)).data)
    yield Work("the same in an image's layer", image, inputs / "new.gz", inputs / "old.gz")


def _wheel(pair: Pair, inputs: Path, name: str) -> Work:
    def send(wheel: Path) -> None:
        pair.run("python", "-c", f"import {name.lower()}", requirements=[str(wheel)])

    old, new = downloaded_wheels(inputs, name)
    return Work(f"the next wheel of {name}", send, new, old)


def _model(pair: Pair, inputs: Path) -> Work:
    """Add noise to every weight of the last layer of Magika's classifier, as fine-tuning does."""
    import onnx

    def send(path: Path) -> None:
        words = ("serve", str(path), "--name=m") if path == old else ("update", "m", str(path))
        run = meshd("model", *words, "--on=n1", home=pair.ground_home)
        assert run.code == 0, run.err

    old, new = inputs / "old.onnx", inputs / "new.onnx"
    package = distribution("magika")
    model = onnx.load(str(package.locate_file("magika/models/standard_v3_3/model.onnx")))
    onnx.save(model, old)
    *_, last = (node for node in model.graph.node if node.op_type == "MatMul")
    (tensor,) = (each for each in model.graph.initializer if each.name in last.input)
    weights = onnx.numpy_helper.to_array(tensor)
    noise = np.random.default_rng(1).normal(0, 1e-3, weights.shape).astype(weights.dtype)
    tensor.CopyFrom(onnx.numpy_helper.from_array(weights + noise, tensor.name))
    onnx.save(model, new)
    return Work("a model, last layer changed", send, new, old)


def _texts(pair: Pair, inputs: Path) -> Iterator[Work]:
    def download(path: Path) -> None:
        cid = pair.satellite.publish(path.name, path)["cid"]
        pair.ground.save_blob(cid, inputs / "download", node="n1")

    def result(path: Path) -> None:
        assert pair.run("cat", str(path)) == path.read_bytes()

    def follow(path: Path) -> None:
        job = pair.ground.submit(_job("sh", "-c", f"cat {path} >&2"))
        text = "".join(entry["text"] for entry in pair.ground.logs(job, follow=True))
        assert text == path.read_text()

    def letter(path: Path) -> None:
        pair.ground.send("n1", path.read_bytes())

    yield Work("published CSV", download, ROOT / "sim/research/cities.csv")
    yield Work("published JSON", download, ROOT / "meshd/orbits/sky/regions.json")
    elements = shutil.copy(ROOT / "sim/experiments/oneweb-2025-09-23.tle", inputs)
    yield Work("a job's result", result, Path(elements))
    log = subprocess.run([sys.executable, "-vc", "import trio"], capture_output=True, check=True)
    (inputs / "log").write_bytes(log.stderr[:60_000])
    yield Work("a followed log", follow, inputs / "log", has_goal=False)
    yield Work("a letter of JSON", letter, ROOT / "sim/experiments/ship-detection.json")


def _small_work(pair: Pair, inputs: Path) -> list[Work]:
    return [*_changed_lines(pair, inputs), _wheel(pair, inputs, "Pygments"), *_texts(pair, inputs)]


def _large_work(pair: Pair, inputs: Path) -> list[Work]:
    return [_wheel(pair, inputs, "NumPy"), _model(pair, inputs)]


# --- the tables ---------------------------------------------------------------------------------


def _baselines(work: Work) -> tuple[int, int, int]:
    """Return the size of the new version, and the bytes of rsync and of zstd for it."""
    with tempfile.TemporaryDirectory() as folder:
        old, new, copy = (Path(folder, name) for name in ("old", "new", "copy"))
        for file, path in ((old, work.old), (new, work.new)):
            if path:
                file.write_bytes(tar_of_folder(path) if path.is_dir() else path.read_bytes())
        if work.old:
            _output("cp", "-Rp", work.old, copy)
        source = ("-a", f"{work.new}/") if work.new.is_dir() else ("--ignore-times", work.new)
        report = _output("rsync", "-z", "--no-whole-file", "--stats", "--no-h", *source, copy)
        sent, received = map(int, re.findall(rb"Total bytes \w+: (\d+)", report))
        patch = ("-9", f"--patch-from={old}") if work.old else ()
        return new.stat().st_size, sent + received, len(_output("zstd", "-qqc", *patch, new))


def _counts(
    folder: Path, mbps: float, make_work: Callable[[Pair, Path], Sequence[Work]]
) -> Iterator[tuple[Work, int]]:
    """Send all old versions over a new link, and then count the bytes of each new one."""
    inputs = folder / "inputs"
    inputs.mkdir(parents=True)
    with line(folder, 1, "--allow-command", f"--share={inputs}") as mesh:
        mesh.start(1)
        with _linked(mesh, mbps) as pair:
            with working(f"sending the old versions at {mbps} Mb/s"):
                rows = make_work(pair, inputs)
                for work in rows:
                    if work.old:
                        work.send(work.old)
                pair.settle(PROBING_S if mbps < 1 else 0)
            for work in rows:
                with working(work.what):
                    yield work, pair.count(partial(work.send, work.new))


def show(console: Console) -> None:
    """Print the bytes of each kind of work, and their ratio to rsync's."""
    if missing := [name for name in ("rsync", "zstd", "busybox") if not shutil.which(name)]:
        raise SystemExit(f"This benchmark needs {' and '.join(missing)} on the PATH.")
    table = Table("work, in kB", "size", "meshd", "rsync -z", "zstd", "meshd to rsync", box=None)
    updates = []
    with tempfile.TemporaryDirectory() as folder:
        for mbps, make_work in ((THIN_MBPS, _small_work), (SLOW_MBPS, _large_work)):
            for work, ours in _counts(Path(folder, str(mbps)), mbps, make_work):
                size, rsync, zstd = _baselines(work)
                cells = (f"{count / 1e3:,.1f}" for count in (size, ours, rsync, zstd))
                is_missed = work.has_goal and ours - ORDER_BYTES > 1.25 * rsync
                mark = " (above the goal)" if is_missed else ""
                table.add_row(work.what, *cells, f"{ours / rsync:.2f}{mark}")
                if work.old:
                    updates.append(ours / rsync)
    console.print(table)
    console.print(f"The geometric mean of the updates is {geometric_mean(updates):.2f} of rsync's.")


def _send_weights(pair: Pair, weights: Path) -> float:
    """Run a job that reads a file on the satellite, and return the time of the whole job."""
    checksum = _output("cksum", weights).split()[:2]
    began = time.perf_counter()
    output = pair.run("cksum", weights.name, files=[weights.name], folder=weights.parent)
    assert output.split()[:2] == checksum
    return time.perf_counter() - began


def _update_weights(mesh: Line, pair: Pair, weights: Path, offset: int) -> list[str]:
    """Change 16 bytes, and return the bytes, the time and the added memory of that update."""
    with weights.open("r+b") as file:
        file.seek(offset)
        file.write(os.urandom(16))
    pids = [facts["pid"] for facts in mesh.facts]
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # This resets the peak to the present.
    before = {pid: peak_mib(pid) for pid in pids}
    times: list[float] = []
    sent = pair.count(lambda: times.append(_send_weights(pair, weights)))
    growth = (f"{peak_mib(pid) - before[pid]:.0f} MiB" for pid in pids)
    return [f"{sent / 1e3:,.0f} kB", f"{times[0]:.0f} s", *growth]


def show_large(console: Console) -> None:
    """Print the cost of small changes in a large file, whose first version took a fast link."""
    columns = "sent", "time", "source's added memory", "receiver's"
    table = Table(f"16 bytes changed in {WEIGHTS_MB / 1e3:g} GB", *columns, box=None)
    with (
        working("updating large weights"),
        tempfile.TemporaryDirectory() as folder,
        line(Path(folder), 2, "--allow-command", "--blobs-max-mb=20G") as mesh,
    ):
        weights, grown = Path(folder, "weights"), Path(folder, "grown")
        with weights.open("wb") as file:
            file.writelines(os.urandom(10**6) for _ in range(WEIGHTS_MB))
        _send_weights(Pair(mesh), weights)
        mesh.client(1).post("/v1/disconnect", node="n0")
        for number in (0, 1):
            assert meshd("down", home=mesh.home(number)).code == 0
        mesh.start(0, 1)
        with _linked(mesh, THIN_MBPS) as pair:
            pair.settle(PROBING_S)
            cells = _update_weights(mesh, pair, weights, WEIGHTS_MB * 600_000)
            table.add_row("after a restart of both daemons", *cells)
            with weights.open("rb") as source, grown.open("wb") as file:
                file.write(source.read(4_000) + os.urandom(1_000))
                shutil.copyfileobj(source, file)
            cells = _update_weights(mesh, pair, grown, WEIGHTS_MB * 300_000)
            table.add_row("with a header that has grown by 1 kB", *cells)
    console.print(table)
