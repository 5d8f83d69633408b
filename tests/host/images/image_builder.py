"""Builds container images for tests: layers, OCI layouts, and the archives of `docker save`."""

import gzip
import hashlib
import json
import platform
import shutil
import subprocess
import tarfile
from collections.abc import Sequence
from compression import zstd
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

import pytest

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
MTIME = 1_700_000_000
OCI = "application/vnd.oci.image"
REF_NAME = "org.opencontainers.image.ref.name"

Entry = tuple[tarfile.TarInfo, bytes]


def needs(*programs: str) -> pytest.MarkDecorator:
    """Skip a test unless all these programs are installed."""
    missing = [program for program in programs if not shutil.which(program)]
    return pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)}")


def entry(name: str, kind: bytes, mode: int = 0o644, data: bytes = b"", **fields) -> Entry:
    member = tarfile.TarInfo(name)
    fields = {"type": kind, "mode": mode, "size": len(data), "mtime": MTIME, **fields}
    for key, value in fields.items():
        setattr(member, key, value)
    return member, data


def file(name: str, data: bytes | str = b"", mode: int = 0o644, **fields) -> Entry:
    data = data.encode() if isinstance(data, str) else data
    return entry(name, tarfile.REGTYPE, mode, data, **fields)


def folder(name: str, mode: int = 0o755, **fields) -> Entry:
    return entry(name, tarfile.DIRTYPE, mode, **fields)


def symlink(name: str, target: str) -> Entry:
    return entry(name, tarfile.SYMTYPE, 0o777, linkname=target)


def hardlink(name: str, target: str) -> Entry:
    return entry(name, tarfile.LNKTYPE, linkname=target)


def whiteout(path: str) -> Entry:
    parent, slash, name = path.rpartition("/")
    return file(f"{parent}{slash}.wh.{name}")


def opaque(path: str) -> Entry:
    return file(f"{path}/.wh..wh..opq")


def tar_of(*entries: Entry, format: int = tarfile.PAX_FORMAT) -> bytes:
    pieces = (
        member.tobuf(format) + data + bytes(-len(data) % tarfile.BLOCKSIZE)
        for member, data in entries
    )
    return b"".join(pieces) + bytes(2 * tarfile.BLOCKSIZE)


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


@dataclass(frozen=True)
class BuiltLayer:
    tar: bytes
    compression: str = "gzip"
    """One of "gzip", "zstd" and ""."""

    @property
    def data(self) -> bytes:
        """The layer as a layout stores it."""
        if self.compression == "gzip":
            return gzip.compress(self.tar, 1, mtime=0)
        return zstd.compress(self.tar) if self.compression == "zstd" else self.tar


def layer(*entries: Entry, compression: str = "gzip") -> BuiltLayer:
    return BuiltLayer(tar_of(*entries), compression)


@cache
def busybox_layer() -> BuiltLayer:
    """Return a plain layer with this machine's static busybox, and its applets in /bin."""
    program = shutil.which("busybox")
    listing = subprocess.run([program, "--list"], capture_output=True, text=True, check=True)
    applets = [name for name in listing.stdout.split() if name != "busybox"]
    return layer(
        folder("bin"),
        folder("etc"),
        folder("tmp", 0o1777),
        file("bin/busybox", Path(program).read_bytes(), 0o755),
        *(symlink(f"bin/{name}", "busybox") for name in applets),
        compression="",
    )


@dataclass(frozen=True)
class Image:
    layers: Sequence[BuiltLayer]
    config: dict = field(default_factory=dict)
    """The execution parameters, such as `Entrypoint`, `Cmd`, `Env` and `WorkingDir`."""
    architecture: str = ARCHITECTURE
    os: str = "linux"
    variant: str = ""

    @property
    def platform(self) -> dict:
        variant = {"variant": self.variant} if self.variant else {}
        return {"os": self.os, "architecture": self.architecture, **variant}

    @property
    def config_json(self) -> bytes:
        rootfs = {"type": "layers", "diff_ids": [digest_of(each.tar) for each in self.layers]}
        return json.dumps({**self.platform, "config": self.config, "rootfs": rootfs}).encode()


class Layout:
    """The files of an OCI layout. Each method adds blobs and returns their descriptor."""

    def __init__(self) -> None:
        self.files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def blob(self, data: bytes | dict, media_type: str) -> dict:
        if isinstance(data, dict):
            data = json.dumps({"schemaVersion": 2, "mediaType": media_type, **data}).encode()
        self.files[blob_path(data)] = data
        return {"mediaType": media_type, "digest": digest_of(data), "size": len(data)}

    def manifest(self, image: Image) -> dict:
        layers = [
            self.blob(each.data, f"{OCI}.layer.v1.tar+{each.compression}".rstrip("+"))
            for each in image.layers
        ]
        config = self.blob(image.config_json, f"{OCI}.config.v1+json")
        descriptor = self.blob({"config": config, "layers": layers}, f"{OCI}.manifest.v1+json")
        return {**descriptor, "platform": image.platform}

    def index(self, *descriptors: dict) -> dict:
        return self.blob({"manifests": descriptors}, f"{OCI}.index.v1+json")

    def listing(self, *descriptors: dict) -> dict[str, bytes]:
        """Return all files, with an index.json that lists these descriptors."""
        index = {"schemaVersion": 2, "manifests": descriptors}
        return {**self.files, "index.json": json.dumps(index).encode()}


def blob_path(data: bytes) -> str:
    return "blobs/" + digest_of(data).replace(":", "/")


def tagged(descriptor: dict, tag: str) -> dict:
    return {**descriptor, "annotations": {REF_NAME: tag}}


def layout_files(*images: Image, tag: str = "latest") -> dict[str, bytes]:
    """Return the files of a layout with one image, for as many platforms as are given."""
    layout = Layout()
    manifests = [layout.manifest(image) for image in images]
    return layout.listing(tagged(layout.index(*manifests) if images[1:] else manifests[0], tag))


def docker_files(images: dict[str, Image]) -> dict[str, bytes]:
    """Return the files that `docker save` wrote before version 25, for images by their tags."""
    files = {}
    manifest = []
    for tag, image in images.items():
        config = f"{digest_of(image.config_json)[7:]}.json"
        layers = [(f"{digest_of(each.tar)[7:]}/layer.tar", each.tar) for each in image.layers]
        files.update([(config, image.config_json), *layers])
        manifest.append({"Config": config, "RepoTags": [tag], "Layers": [n for n, _ in layers]})
    return {**files, "manifest.json": json.dumps(manifest).encode()}


def write_folder(path: Path, files: dict[str, bytes]) -> Path:
    for name, data in files.items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(data)
    return path


def write_tar(path: Path, files: dict[str, bytes], *more: Entry) -> Path:
    path.write_bytes(tar_of(*(file(name, data) for name, data in files.items()), *more))
    return path


def write_layout(path: Path, *images: Image, tag: str = "latest") -> Path:
    return write_folder(path, layout_files(*images, tag=tag))


def write_archive(path: Path, *images: Image, tag: str = "latest") -> Path:
    return write_tar(path, layout_files(*images, tag=tag))


def write_docker_archive(path: Path, image: Image, tag: str = "app:latest") -> Path:
    return write_tar(path, docker_files({tag: image}))
