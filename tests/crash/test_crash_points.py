"""Checks that acknowledged data survives a crash at any moment, and that no file is left torn.

Every prefix of the stores' disk operations is a crash point. Each point gives two disk images: one
after a killed process, and one after a power loss, which reveals bugs that a kill cannot.
"""

import os
import random
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from disk import Disk, DiskOperation, lay_out, promises, read_log
from workload import (
    BLOBS_BYTES_MAX,
    COMMITS,
    ROWS_KEPT,
    VERSIONS,
    WRITERS,
    blob_of,
    value_of,
    version_of,
)

from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.store import Store
from protocols import cid as cids
from protocols.errors import MeshError
from protocols.types import Cid
from tests import patience

pytestmark = pytest.mark.long

HERE = Path(__file__).parent
"""The folder that contains the workload script and the source of the recorder library."""

IMAGES_MIN = 500
"""Minimum number of crash images that the workload must produce for the test to be meaningful."""


@pytest.fixture(scope="session")
def recorder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not sys.platform.startswith("linux") or shutil.which("gcc") is None:
        pytest.skip("the recorder of writes is preloaded: that needs Linux and gcc")
    library = tmp_path_factory.mktemp("recorder") / "recorder.so"
    source = str(HERE / "recorder.c")
    subprocess.run(["gcc", "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True)
    return library


def record(recorder: Path, folder: Path, synchronous: str) -> list[DiskOperation]:
    home = folder / "home"
    log = folder / "log"
    home.mkdir(mode=0o700)
    variables = {"LD_PRELOAD": str(recorder), "CRASH_ROOT": str(home), "CRASH_LOG": str(log)}
    command = [sys.executable, str(HERE / "workload.py"), str(home), synchronous]
    subprocess.run(command, check=True, timeout=patience.HUNG_S, env={**os.environ, **variables})
    return read_log(log)


def images(
    operations: list[DiskOperation], seed: int
) -> Iterator[tuple[str, int, Disk, dict[str, bytes]]]:
    disk = Disk()
    rng = random.Random(seed)
    for cut, operation in enumerate(operations, start=1):
        disk.do(operation)
        yield "kill", cut, disk, disk.killed()
        yield "power", cut, disk, disk.unpowered(rng)


def faults_of(home: Path, acknowledged: list[str]) -> list[str]:
    """Return descriptions of all acknowledged data that is lost or corrupt in a crash image."""
    try:
        rows = dict(Store(home / "store.db").load())
    except MeshError as error:
        return [f"the store cannot be opened: {error}"]
    check = sqlite3.connect(home / "store.db").execute("PRAGMA integrity_check").fetchone()
    faults = [] if check == ("ok",) else [f"integrity: {check}"]
    blobs = BlobStore(home / "blobs", bytes_max=BLOBS_BYTES_MAX)
    for cid in blobs.cids():
        if (data := blobs.get(cid)) is None or cids.cid_of(data) != cid:
            faults.append(f"{cid} is damaged")
    dropped = {line.split()[1] for line in acknowledged if line.startswith("drop")}
    last = Counter(line.split()[1].split("/")[0] for line in acknowledged if line.startswith("row"))
    if not is_whole(home / "book", acknowledged):
        faults.append("a file is lost, or not whole")
    for line in acknowledged:
        kind, name, *cid = line.split()
        if kind == "row":
            writer, n = map(int, name.split("/"))
            newest = last[str(writer)] - 1
            # The commit after the newest may be on disk too, with the row that it deletes.
            if n > newest + 1 - ROWS_KEPT and rows.get(name) != value_of(writer, n):
                faults.append(f"row {name} is lost")
            if n <= newest - ROWS_KEPT and name in rows:
                faults.append(f"row {name} was deleted and is back")
        elif kind == "blob" and name not in dropped and blobs.get(Cid(*cid)) != blob_of(int(name)):
            faults.append(f"blob {name} is lost")
        elif kind == "small" and blobs.get(Cid(*cid)) != name.encode():
            faults.append(f"small blob {name} is lost")
    return faults


def is_whole(file: Path, acknowledged: list[str]) -> bool:
    """Return whether an atomically written file holds its last acknowledged version or a
    later one.
    """
    newest = max(
        (int(line.split()[1]) for line in acknowledged if line.startswith("file")), default=-1
    )
    if not file.exists():
        return newest < 0
    return file.read_bytes() in [version_of(n) for n in range(max(newest, 0), VERSIONS)]


@pytest.fixture
def memory(tmp_path: Path) -> Iterator[Path]:
    """Provide a folder for crash images, in memory if possible, since a real disk takes minutes."""
    if not os.access("/dev/shm", os.W_OK):
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)


def survey(
    operations: list[DiskOperation], folder: Path, every: int = 1
) -> tuple[Counter[str], list[str]]:
    """Check every `every`-th crash point, and return the image count by kind and the
    faults found.
    """
    counts: Counter[str] = Counter()
    faults = []
    for kind, cut, disk, files in images(operations, seed=1):
        if cut % every:
            continue
        image = folder / "image"
        lay_out(files, disk.folders, image)
        acknowledged = promises(operations[:cut])
        faults += [
            f"{kind} after {cut} of {len(operations)}: {fault}"
            for fault in faults_of(image, acknowledged)
        ]
        counts[kind] += 1
        shutil.rmtree(image)
    return counts, faults


@pytest.mark.extended
def test_no_crash_point_loses_acknowledged_data(
    recorder: Path, tmp_path: Path, memory: Path
) -> None:
    operations = record(recorder, tmp_path, "FULL")
    counts, faults = survey(operations, memory)
    assert faults == []
    assert counts.total() >= IMAGES_MIN, counts
    assert (
        len(promises(operations)) == 6 + WRITERS * COMMITS + 24 + 8 + VERSIONS
    )  # the workload ran to completion
    assert {operation.what for operation in operations} == set("cwtsrdm"), (
        "a kind of write was not seen"
    )


@pytest.mark.extended
def test_the_survey_detects_the_losses_of_a_looser_setting(
    recorder: Path, tmp_path: Path, memory: Path
) -> None:
    """Checking a third of the crash points is enough to expose synchronous=NORMAL."""
    _, faults = survey(record(recorder, tmp_path, "NORMAL"), memory, every=3)
    assert [line for line in faults if line.startswith("kill")] == []  # a kill shows nothing
    assert [line for line in faults if "is lost" in line]
