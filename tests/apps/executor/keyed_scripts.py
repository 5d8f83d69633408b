"""Prints the shard keys of the jobs of scripts, for comparison with those of another process.

Standard input has a JSON list of sources. Each runs as `study.py`, and defines `work` and `ITEMS`.
"""

import json
import os
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import msgspec

from meshd.client import Job
from meshd.client.function_job import build_function_job
from meshd.scheduler.jobs.shard_keys import ShardKeys
from protocols.jobspec import JobSpec


def keys_of(function: Any, items: list[Any], **options: Any) -> list[str]:
    """Return the keys of a job that has one item in each shard."""
    job = Job(function=function, items=items, shards=len(items), **options)
    spec = msgspec.convert(build_function_job(job, Path.cwd()).spec, JobSpec)
    row: Any = SimpleNamespace(spec=spec, input_names=())
    keys = ShardKeys(row)
    return [(keys.of(shard, {}) or b"").hex() for shard in range(len(items))]


def _keys_of_script(source: str) -> list[str]:
    path = Path("study.py").absolute()
    path.write_text(source)
    main = sys.modules["__main__"] = ModuleType("__main__")
    main.__file__ = str(path)
    exec(compile(source, path, "exec", dont_inherit=True), vars(main))
    return keys_of(main.work, main.ITEMS)


if __name__ == "__main__":
    del os.environ["PYTHONHASHSEED"]  # It stands for a random seed, which no job inherits.
    json.dump([_keys_of_script(source) for source in json.load(sys.stdin)], sys.stdout)
