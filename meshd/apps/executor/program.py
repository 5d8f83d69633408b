"""Packs the worker's program into a zip application, which travels as a file of its job."""

import io
import zipfile
from functools import cache
from pathlib import Path

import cloudpickle

from meshd.apps.executor import worker
from meshd.apps.executor.worker.frames import PACKAGE
from meshd.base.python_version import python_version

PROGRAM_FILE = "meshd-worker.pyz"
"""The name of the worker's program among the files of its job."""

COMMAND = ("python", PROGRAM_FILE)
"""The command of a worker's shard. The node replaces "python" with the version that is required."""

IMAGE_COMMAND = ("python3", PROGRAM_FILE, python_version())
"""The command of a worker in a container image, whose Python must have the version given."""

_MAIN = f"""import sys
own = "%d.%d" % sys.version_info[:2]
wanted = sys.argv.pop() if sys.argv[1:] else own
if own != wanted:
    sys.exit("the image has Python " + own + ", but the caller needs its own version, " + wanted)
from {PACKAGE}.loading import compile_once
compile_once()
from {PACKAGE}.main import main
main()
"""
"""The source of the zip application's entry point, which any version of Python can parse."""


@cache
def worker_program() -> bytes:
    """Return a zip application of the worker and cloudpickle.

    The archive has no timestamps, so it keeps its CID and each node fetches it only once. It is
    not compressed, so that the next release's travels as a small difference.
    """
    sources = {"__main__.py": _MAIN.encode()}
    for name, package in ((PACKAGE, worker), ("cloudpickle", cloudpickle)):
        assert package.__file__ is not None
        for path in sorted(Path(package.__file__).parent.glob("*.py")):
            sources[f"{name}/{path.name}"] = path.read_bytes()
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as program:
        for name, source in sources.items():
            program.writestr(zipfile.ZipInfo(name), source)
    return archive.getvalue()
