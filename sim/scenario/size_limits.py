"""Refuses a job that is too large before its files are generated, and says what to use instead."""

from dataclasses import replace

from protocols.bounds import BLOB_BYTES_MAX, FILE_PART_BYTES, SPLIT_SHARDS_MAX, STAGES_MAX
from protocols.faults import KeyFault
from sim.scenario.actions import Submit
from sim.scenario.errors import ScenarioError

JOB_PARTS_MAX = 1 << 19
"""Maximum number of parts in a job's large inputs. Their CIDs fill a daemon's largest request."""

_DATA_KEYS = ("size_bytes", "input_bytes", "model_bytes", "output_bytes", "urgent_bytes")
"""The keys that give an amount of data to move."""

_ADVICE = (
    "split the data, or move up to a petabyte with a script's `mesh.transfer`, "
    "or plan its transfer with `meshsim transfer`"
)
"""The end of every error message about too much data."""


def with_size_advice(fault: KeyFault) -> KeyFault:
    """Add the alternatives to a fault about too much data, and return any other unchanged."""
    if fault.place and fault.place[-1] in _DATA_KEYS and " <= " in fault.message:
        return replace(fault, message=f"{fault.message}; {_ADVICE}")
    return fault


def check_job_size(job: Submit, prefix: str = "") -> None:
    """Check the totals of a job in constant time. `prefix` begins each key path.

    Raises:
        ScenarioError: If the job has too many stages, shards or bytes of input.
    """
    counts = (
        ("stages", job.stages + job.gather, 1 + STAGES_MAX),
        ("shards", job.shards * job.stages + job.gather, SPLIT_SHARDS_MAX),
    )
    for key, count, limit in counts:
        if count > limit:
            problem = f"a job may have at most {limit:,} {key} in all"
            raise ScenarioError(f"{problem}; submit several jobs", prefix + key)
    parts = job.shards * len(range(0, job.input_bytes, FILE_PART_BYTES))
    if job.input_bytes > BLOB_BYTES_MAX and parts > JOB_PARTS_MAX:
        problem = f"the inputs have {parts:,} parts of {FILE_PART_BYTES >> 20} MiB"
        limit_text = f"a job may have {JOB_PARTS_MAX:,}"
        raise ScenarioError(f"{problem}, and {limit_text}; {_ADVICE}", f"{prefix}input_bytes")
