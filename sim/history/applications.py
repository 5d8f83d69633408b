"""The promises about streams and served models."""

from collections.abc import Iterator

from sim.history.entries import EndModel, ReadStream, StartModel, UseModel, WriteStream
from sim.history.operations import Anomaly, Operation, Operations, anomaly, grouped
from sim.history.promises import BYTES_ONCE, KEPT, ONE_MODEL, STOP_IS_FINAL


def check_streams(operations: Operations) -> Iterator[Anomaly]:
    """Yield an anomaly for each stream whose reads on all connections are not a prefix of it."""
    writes = {write.value.stream: write for write in operations.all(WriteStream)}
    reads = grouped(operations.ok(ReadStream), lambda value: value.stream)
    for stream in sorted(reads.keys() - writes.keys()):
        yield anomaly(BYTES_ONCE, f"nobody wrote stream {stream}", reads[stream][0])
    for stream, write in writes.items():
        if found := _stream_anomaly(write, reads[stream]):
            yield found


def _stream_anomaly(
    write: Operation[WriteStream], reads: list[Operation[ReadStream]]
) -> Anomaly | None:
    stream = write.value
    position = 0
    for read in reads:
        what = ""
        if not read.value.size:
            what = f"ended after {position} bytes" if position != stream.size else ""
        elif read.value.start < 0 or read.value.start + read.value.size > stream.size:
            what = "delivered bytes that nobody wrote"
        elif read.value.start != position:
            what = f"delivered byte {read.value.start} when byte {position} was due"
        if what:
            return anomaly(BYTES_ONCE, f"stream {stream.stream} {what}", write, read)
        position += read.value.size
    if write.is_ok and position != stream.size:
        what = f"stream {stream.stream} was closed, but only {position} bytes were read"
        return anomaly(KEPT, what, write)
    return None


def check_models(operations: Operations) -> Iterator[Anomaly]:
    """Yield an anomaly for each model that outlives its stop, and for each name with two models."""
    uses = grouped(operations.ok(UseModel), lambda value: value.model)
    for stop in operations.ok(EndModel):
        for use in uses[stop.value.model]:
            if _outlives(operations, use, stop):
                what = f"model {stop.value.model} is served at {use.node} after its stop"
                yield anomaly(STOP_IS_FINAL, what, stop, use)
                break
    revoked = operations.struck(["revoke"])
    for model, all_uses in uses.items():
        finals = {use.value.content: use for use in all_uses if use.final}
        if len(finals) > 1:
            yield anomaly(ONE_MODEL, f"{len(finals)} models are called {model}", *finals.values())
        for use in finals.values():
            starts = _starts_of(operations, use.value)
            if starts and all(start.node in revoked for start in starts):
                what = f"model {model} of a revoked node is served at {use.node}"
                yield anomaly(STOP_IS_FINAL, what, *starts, use)


def _outlives(operations: Operations, use: Operation[UseModel], stop: Operation[EndModel]) -> bool:
    """Return whether a stopped model answered at a node that must have known of the stop."""
    if use.value.content != stop.value.content or use.begin < stop.end:
        return False
    if not use.final and use.node != stop.node:
        return False
    starts = _starts_of(operations, use.value)
    is_served_again = len(starts) > 1 or any(start.begin > stop.begin for start in starts)
    return not is_served_again and stop.node not in operations.lost_disks(stop.begin, use.end)


def _starts_of(operations: Operations, used: UseModel) -> list[Operation[StartModel]]:
    """Return the requests to serve a model that may have taken effect."""
    wanted = StartModel(used.model, used.content)
    starts = operations.all(StartModel)
    return [start for start in starts if start.value == wanted and start.type != "fail"]
