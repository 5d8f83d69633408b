"""The next version of a wheel or of a gzip layer crosses a slow link as little but its changes.

Simulated nodes run no job with requirements or an image, so a satellite fetches the blobs directly.
"""

import zipfile
from pathlib import Path

import pytest

from meshd.base.python_version import python_version
from meshd.host.dependencies.wheels import InstalledPackage
from meshd.host.images.read import read_image
from tests.host.dependencies.wheels import make_wheel
from tests.host.images.image_builder import Image, file, layer, write_layout
from tests.network.blobs.pack_inputs import cost, edited, mesh, table

OLD = {f"kit/part{number}.py": table(200_000, number) for number in range(3)}
NEW = {name: edited(data, 1_000) for name, data in OLD.items()}


def wheel_blob(folder: Path, version: str, files: dict[str, bytes]) -> bytes:
    packages = folder / f"lib/python{python_version()}/site-packages"
    with zipfile.ZipFile(make_wheel(folder, "kit", version, files=files)) as wheel:
        wheel.extractall(packages)
    package = InstalledPackage.from_folder(packages / f"kit-{version}.dist-info")
    (path,) = package.pack(folder / "kit", lambda size: None)
    return path.read_bytes()


def layer_blob(folder: Path, version: str, files: dict[str, bytes]) -> bytes:
    entries = (file(name, data, mtime=int(version)) for name, data in files.items())
    (image,) = read_image(str(write_layout(folder / version, Image([layer(*entries)])))).values()
    return bytes(*image.layers)


@pytest.mark.parametrize("blob_of", [wheel_blob, layer_blob])
def test_the_next_version_costs_only_its_changes(blob_of, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    world = mesh(rate_bps=256e3)
    assert cost(world, blob_of(tmp_path, "1", OLD)) > 50_000
    assert cost(world, blob_of(tmp_path, "2", NEW)) < 6_000
