"""Checks the key `outputs_of` of a job file, and finds the stages with a shard for each output."""

from collections.abc import Iterable, Iterator
from typing import Any

from meshd.host.jobfiles.schema import Job, Stage
from protocols.faults import KeyFault, keyed


def repeated_stages(job: Job, order: Iterable[str]) -> list[str]:
    """Return the stages that have one shard for each file of `outputs_of`, in order.

    Args:
        order: The names of the job's stages in topological order.
    """
    repeated: list[str] = []
    for name in order:
        work = job.works[name]
        is_source = work.outputs_of and work.takes == "each"
        if is_source or any(before in repeated for before in _paired_with(work)):
            repeated.append(name)
    return repeated


def _paired_with(work: object) -> tuple[str, ...]:
    return tuple(work.after) if isinstance(work, Stage) and work.takes == "each" else ()


def following_faults(job: Job, order: Iterable[str]) -> Iterator[KeyFault]:
    """Yield an error for each key that needs the number of a predecessor's outputs in advance."""
    repeated = repeated_stages(job, order)
    sources = [name for name, work in job.works.items() if work.outputs_of]
    if job.takes == "all" and not (job.stages or sources):
        yield KeyFault(("takes",), "'takes' needs 'outputs_of', or a stage with 'after'")
    for name in dict.fromkeys((*sources, *repeated)):
        work = job.works[name]
        place = ("stages", name) if job.stages else ()
        keys = ["shards", "input", "inputs", "range", "published_on", "partial", "input_bytes"]
        keys += [] if work.outputs_of else ["published"]
        for key in (key for key in keys if getattr(work, key)):
            reason = keyed(t"the shards and their inputs follow from <'outputs_of'>")
            yield KeyFault((*place, key), keyed(t"{key!r:key} cannot be set: {reason}"))
        if isinstance(work.estimate_s, tuple):
            message = "give one estimate for all shards: the number of outputs is not known yet"
            yield KeyFault((*place, "estimate_s"), message)
        if work.outputs_of and name != sources[0]:
            message = f"only one stage can have 'outputs_of', and {sources[0]!r} has it"
            yield KeyFault((*place, "outputs_of"), message)
        for other in (each for each in _paired_with(work) if each not in repeated):
            message = f"stage {name!r} has a shard for each file of 'outputs_of', unlike {other!r}"
            yield KeyFault((*place, "takes"), f"{message}: they cannot be paired")


def following_keys(job: Job, order: list[str]) -> dict[str, Any]:
    """Return the key `outputs_of` of a job's `JobSpec`, or nothing if it follows no job."""
    name = next((name for name in order if job.works[name].outputs_of), None)
    if name is None:
        return {}
    work = job.works[name]
    source = {
        "job": work.outputs_of,
        "pattern": work.published.rstrip("/"),
        "stage": order.index(name),
        "paired": [order.index(each) for each in repeated_stages(job, order)[1:]],
        "gathers": work.takes == "all",
    }
    return {"outputs_of": source}
