"""Tests that any text, written in any pieces, reaches the reader of a log in whole lines."""

import re
from pathlib import Path
from random import Random

import pytest
from worker_harness import WorkerHarness

from meshd.base.log_text import log_chunks
from meshd.cli.job_log_lines import whole_lines
from meshd.client import Mesh, MeshError
from meshd.host.workers.stderr_log import PAUSE_NOTE, STDERR_BYTES_MAX, StderrLog
from protocols.bounds import STDERR_CHARACTERS_MAX
from protocols.jobspec import RunOptions


def random_text(rng: Random, size: int) -> bytes:
    data = b""
    while len(data) < size:
        length = rng.choice((0, 1, 70, 70, 900, 4_095, 4_096, rng.randrange(9_000)))
        word = "".join(rng.choices(rng.choice(("ab ", "aé温🛰\t")), k=7))
        data += ((word * length)[:length] + rng.choice(("\n", "\n", "\r\n", "\r", ""))).encode()
    return data


def logged(rng: Random, data: bytes) -> list[str]:
    """Return the chunks that a worker posts if it polls a stream at random sizes."""

    def read(offset: int, length: int) -> bytes:
        return data[offset : offset + length]

    log = StderrLog()
    sizes = sorted(rng.choices(range(len(data) + 1), k=rng.choice((0, 3, 200))))
    texts = [*(log.take_lines(read, size) for size in sizes), log.take_rest(read, len(data))]
    chunks = [chunk for text in texts for chunk in log_chunks(text)]
    assert all(0 < len(chunk) <= STDERR_CHARACTERS_MAX for chunk in chunks)
    return chunks


def entry(text: str, shard: int = 0, **keys: int) -> dict:
    return {"shard": shard, "copy": False, "node": "a", "text": text, **keys}


def test_any_text_in_any_pieces_is_printed_in_whole_lines() -> None:
    for seed in range(40):
        rng = Random(seed)
        data = random_text(rng, rng.choice((1, 9_000, 70_000)))[: 80_000 + seed]
        if seed % 4 == 0:
            data = rng.randbytes(9_000)
        rows = [row for text in logged(rng, data) for row in (entry(text), entry("other\n", 1))]
        texts = [row["text"] for row in whole_lines(rows, joins_stdout=True) if not row["shard"]]
        lines = [line for text in texts for line in text.replace(PAUSE_NOTE, "").splitlines()]
        assert lines == data.decode(errors="replace").splitlines(), seed


def test_a_long_log_keeps_both_ends_and_counts_what_is_left_out() -> None:
    for seed in range(10):
        rng = Random(seed)
        data = random_text(rng, 200_000) if seed else "温".encode() * 70_000
        text = "".join(logged(rng, data)).replace(PAUSE_NOTE, "")
        head, count, tail = re.split(rb"\[([\d,]+) bytes .*\]\n", text.encode())
        assert data.startswith(head) and data.endswith(tail), seed
        assert STDERR_BYTES_MAX - STDERR_CHARACTERS_MAX <= len(tail) <= STDERR_BYTES_MAX
        assert 0 <= len(data) - len(head + tail) - int(count.replace(b",", b"")) < 4


def test_live_output_is_joined_only_within_one_run() -> None:
    pieces = [(0, "a"), (0, "b\nc"), (1, "d")]
    rows = [entry(text, failures=failures, stdout_offset=0) for failures, text in pieces]
    assert [row["text"] for row in whole_lines(rows, joins_stdout=True)] == ["ab\n", "c", "d"]
    assert list(whole_lines(rows, joins_stdout=False)) == rows


@pytest.mark.long
async def test_live_output_is_cut_between_characters(harness: WorkerHarness) -> None:
    script = "yes 温度 | head -2000; printf '\\346'"
    await harness.command("sh", "-c", script, given_options=RunOptions(live_output=True))
    texts = [each.text.encode("latin-1").decode(errors="replace") for each in harness.logged]
    assert "".join(texts) == "温度\n" * 2000 + "\ufffd"


def test_a_shard_is_told_why_it_has_no_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MESHD_WORKER_NODE", "north")
    with pytest.raises(MeshError, match="runs as a shard on north") as caught:
        Mesh(tmp_path).status()
    assert caught.value.code == "no-daemon" and "meshd up" not in caught.value.message
