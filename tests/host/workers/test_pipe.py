"""Tests that messages between the pool and a worker arrive intact, however they are split."""

import io

import pytest

from meshd.core import RunShard, ShardFinished
from meshd.host.workers.pipe import (
    ANSWER_BYTES_MAX,
    Assignment,
    encode_message,
    read_assignments,
    take_answer,
)
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.types import SECOND

ANSWERS = [ShardFinished("a", "ok", output_bytes=3), ShardFinished("b", "crashed", "why")]
"""Two sample replies from a worker: a success and a failure."""


def test_each_answer_is_read_when_its_last_byte_arrives() -> None:
    received = bytearray()
    answers = []
    for byte in b"".join(map(encode_message, ANSWERS)):
        received.append(byte)
        answer = take_answer(received)
        if answer is not None:
            answers.append(answer)
    assert answers == ANSWERS
    assert received == b""


@pytest.mark.parametrize(
    "data", [(ANSWER_BYTES_MAX + 1).to_bytes(4, "big"), b"\x00\x00\x00\x03abc"]
)
def test_bytes_that_are_no_answer_are_a_crash(data: bytes) -> None:
    with pytest.raises(MeshError) as refused:
        take_answer(bytearray(data))
    assert refused.value.code == "crashed"


def test_a_worker_reads_the_assignments_that_the_pool_wrote() -> None:
    cid = cid_of(b"x")
    shard = RunShard("a/0/1", "command", None, (cid,), ("true",), SECOND, 1, 1, SECOND)
    assignment = Assignment(shard, {cid: "/blobs/x"}, "/blobs/new-0")
    stdin = io.BytesIO(2 * encode_message(assignment))
    assert list(read_assignments(stdin)) == [assignment, assignment]
