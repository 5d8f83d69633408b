"""The results of child jobs: those of a retry, and those that arrive after their child's end."""

import msgspec

from meshd.core import BlobWanted
from meshd.scheduler.jobs.child_host import ChildHost
from protocols.children import CHILD_MARK
from protocols.cid import cid_of
from protocols.job import ResultReady
from protocols.types import JobId, NodeId
from tests.node.machines import lone_sink


def test_a_sink_counts_the_results_of_a_child_of_a_retry():
    me = NodeId("me")
    sink = lone_sink(me, lambda cid: 0, stored=[cid_of(b"0")])
    child = JobId(f"job~2{CHILD_MARK}5c98488c")
    first = ResultReady(
        job=child, shard=0, epoch=1, result=0, name="x", shards=2, output=cid_of(b"0"), holder=me
    )
    sink.on_ready(me, first, 0)
    sink.on_blob_stored(first.output, 0)
    assert sink.result(child, 0) == first.output
    second = msgspec.structs.replace(first, shard=1, result=1, output=cid_of(b"1"), confirmed=1)
    assert [type(effect) for effect in sink.on_ready(me, second, 0)] == [BlobWanted]


def test_a_late_result_of_a_deleted_child_is_not_fetched():
    me = NodeId("me")
    sink = lone_sink(me, lambda cid: 0)
    host = ChildHost(me, None, sink, lambda node: "", None)
    late = ResultReady(
        job=JobId(f"job{CHILD_MARK}5c98488c"),
        shard=0,
        epoch=1,
        result=0,
        name="x",
        shards=2,
        output=cid_of(b"0"),
        holder=me,
    )
    assert host.on_ready(me, late, 0) == []
    assert not sink.expected
    of_parent = msgspec.structs.replace(late, job=JobId("job"))
    assert [type(effect) for effect in host.on_ready(me, of_parent, 0)] == [BlobWanted]
