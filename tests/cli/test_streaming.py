"""Commands hold little of a user's data in memory, and never pass off damaged data as whole."""

import io
import json
import sys
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from meshd.cli import array_formats, frame_sources, infer, job_run
from meshd.cli.array_formats import SpooledOutputs, format_outputs
from meshd.cli.blob import content_of
from meshd.cli.output import print_chunks
from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.host.adapters.output_file import write_file
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.split_input import split_arrays, split_rows
from meshd.host.workers.child import arrays
from meshd.network.blobs.recall import read_listing
from protocols.cid import cid_of
from protocols.errors import MeshError

SIZE = 12 << 20
CID = cid_of(b"any")


@contextmanager
def little_memory() -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < SIZE / 3
    finally:
        tracemalloc.stop()


@contextmanager
def failing(code: str) -> Iterator[None]:
    with pytest.raises(MeshError) as raised:
        yield
    assert raised.value.code == code


class FakeClient(Client):
    """A daemon with one completed job, whose output is `SIZE` times "x"."""

    is_damaged = False

    def get(self, path, query=None):
        return {"status": "completed", "replaced": 0, "kind": "chat"}

    def outputs(self, job, *, partial=False):
        return [{"cid": CID, "kind": "command"}]

    def blob_chunks(self, cid):
        for _ in range(48):
            yield b"x" * (SIZE // 48)
        if self.is_damaged:
            raise MeshError("hash-mismatch", "damaged")


@pytest.mark.parametrize(("letter", "count"), [("x", 0), ("x", 300_000), ("y", 3)])
def test_job_run_streams_what_follows_its_live_output(tmp_path, monkeypatch, letter, count):
    log = [{"shard": 0, "copy": 0, "node": "a", "stdout_offset": 0, "text": letter * count}]
    monkeypatch.setattr(job_run, "followed_log", lambda *_, live: log)
    client = FakeClient(tmp_path)
    with (tmp_path / "out").open("w") as out, redirect_stdout(out):
        with little_memory():
            job_run._follow(client, "job", live=True)
        assert (tmp_path / "out").read_bytes().count(b"x") == out.tell() == SIZE
        client.is_damaged = True
        with failing("hash-mismatch"):
            job_run._follow(client, "job", live=True)


def test_the_client_saves_only_whole_files(tmp_path):
    mesh = Mesh(tmp_path)
    mesh._client = FakeClient(tmp_path)
    with little_memory():
        assert [path.stat().st_size for path in mesh.save_result("job", tmp_path)] == [SIZE]
        assert mesh.save_blob(CID, tmp_path / "blob") == SIZE
    mesh._client.is_damaged = True
    with failing("hash-mismatch"):
        mesh.save_result("job", tmp_path / "bad")
    with failing("hash-mismatch"):
        mesh.save_blob(CID, tmp_path / "bad" / "blob")
    assert not list((tmp_path / "bad").iterdir())


def test_a_character_between_two_chunks_reaches_a_terminal_whole(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    print_chunks([b"\xe2\x82", b"\xac"])
    assert capsys.readouterr().out == "€"


def test_an_endless_pipe_is_refused_at_its_limit():
    with failing("blob-too-large"), content_of(Path("/dev/zero"), 1_000):
        pass


def test_a_daemon_does_not_read_a_large_output_as_a_listing():
    assert read_listing(SimpleNamespace(size=lambda _: 1 << 30), CID) is None


def test_arrays_are_checked_split_and_joined_in_blocks(tmp_path):
    whole = {"x": np.arange(SIZE // 8).reshape(3, -1), "scale": np.array(2.0)}
    np.savez(tmp_path / "in.npz", **whole)
    with little_memory():
        assert arrays.outlines(tmp_path / "in.npz")["x"].shape == whole["x"].shape
        parts = split_rows(tmp_path / "in.npz", 2)
        write_file(tmp_path / "out.npz", format_outputs(map(Content.chunks, parts), ".npz"))
    assert np.array_equal(arrays.read(tmp_path / "out.npz")["x"], whole["x"])
    for part, expected in zip(parts, split_arrays(whole, 2), strict=True):
        arrays.write(file := io.BytesIO(), expected)
        assert cid_of(bytes(part)) == cid_of(file.getvalue())


@pytest.mark.parametrize("block", [4, 16, 100, 1_000])
def test_text_does_not_depend_on_the_size_of_blocks(monkeypatch, block):
    for module in (arrays, array_formats):
        monkeypatch.setattr(module, "BLOCK_BYTES", block)
    whole = np.arange(30).reshape(5, 3, 2)
    outputs = SpooledOutputs(io.BytesIO())
    for part in (whole[:0], whole[:3], whole[3:]):
        outputs.append({"x": part})
    assert json.loads(b"".join(format_outputs(outputs, ".json"))) == {"x": whole.tolist()}
    lines = b"".join(format_outputs(outputs, ".csv")).decode().splitlines()
    assert np.array_equal(np.loadtxt(lines[1:], delimiter=","), whole.reshape(5, 6))


def test_frames_are_read_one_at_a_time_and_never_from_a_damaged_file(tmp_path):
    path = tmp_path / "in.npz"
    np.savez(path, x=np.arange(48).repeat(SIZE // 8 // 48).reshape(48, -1), scale=2)
    with little_memory():
        frames = frame_sources.frames_of(path, rows=True)
        assert [each["x"][0, -1] * each["scale"] for each in frames] == list(range(0, 96, 2))
    with path.open("r+b") as file:
        file.seek(SIZE // 2)
        file.write(b"damage")
    with failing("bad-input"):
        frame_sources.frames_of(path, rows=True)
    with failing("bad-input"):
        split_rows(path, 2)


def test_an_oversized_frame_or_prompt_is_refused_unread(tmp_path, monkeypatch):
    path = tmp_path / "in.npy"
    np.lib.format.open_memmap(path, "w+", "u1", (infer.PROMPT_BYTES_MAX,))
    monkeypatch.setattr(infer, "Client", FakeClient)
    monkeypatch.setattr(frame_sources, "JSON_BYTES_MAX", 1_000)
    with little_memory():
        with failing("unreadable-file"):
            infer.infer("model", input_=path, home=tmp_path)
        with failing("bad-input"):
            frame_sources.frames_of(path, rows=False)
        for source in (path, Path("/dev/zero")):
            with source.open("rb") as stdin, failing("bad-input"):
                next(frame_sources._piped(stdin))
