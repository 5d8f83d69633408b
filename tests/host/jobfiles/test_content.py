"""Tests that splitting an input lazily on disk gives the same bytes as splitting it in memory."""

import io
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.host.jobfiles.content import READ_BYTES, Content
from meshd.host.jobfiles.split_input import split_lines, split_rows


@pytest.mark.long
@given(st.lists(st.text("a\r\n", max_size=5).map(str.encode)), st.integers(1, 6))
def test_lines_are_those_of_splitlines_wherever_chunks_end(
    chunks: list[bytes], shards: int
) -> None:
    lines = b"".join(chunks).splitlines(keepends=True)
    edges = [len(lines) * shard // shards for shard in range(shards + 1)]
    content = sum(map(Content.of, filter(None, chunks)), Content())
    assert list(map(bytes, split_lines(content, shards))) == [
        b"".join(lines[a:b]) for a, b in pairwise(edges)
    ]


@pytest.mark.parametrize(("dtype", "order"), [("<f4", "C"), (">f4", "C"), ("<f4", "F")])
def test_rows_are_what_numpy_saves(tmp_path: Path, dtype: str, order: str) -> None:
    whole = np.arange(21, dtype="<f4").reshape(7, 3)
    np.save(tmp_path / "x.npy", np.asarray(whole, dtype, order))
    for part, rows in zip(split_rows(tmp_path / "x.npy", 3), np.array_split(whole, 3), strict=True):
        np.save(saved := io.BytesIO(), rows)
        assert bytes(part) == saved.getvalue()
        assert isinstance(part.extents[-1].source, Path) == ((dtype, order) == ("<f4", "C"))


def test_many_small_extents_are_uploaded_in_few_pieces() -> None:
    pieces = [bytes([number % 256]) * 1_024 for number in range(2_500)]
    content = Content(tuple(Content.of(piece).extents[0] for piece in pieces))
    joined = list(content.joined_chunks())
    assert list(map(len, joined)) == [READ_BYTES, READ_BYTES, 2_500 * 1_024 - 2 * READ_BYTES]
    assert b"".join(joined) == b"".join(pieces)
