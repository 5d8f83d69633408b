"""The options that describe a standing job."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from meshd.base.options import Option
from meshd.base.units import parse_seconds
from meshd.client.options.completion import complete_node
from meshd.client.options.program import ContainerOptions, Exclusions, ShardOptions, Texts

Pattern = Annotated[
    str | None,
    Option(
        "--published", metavar="PATTERN", help="Names of the files to run on, such as 'images/*'."
    ),
]
Nodes = Annotated[
    Texts,
    Option(
        "--on",
        affects=("placement.nodes",),
        help="Node that runs the job, or a pattern of names such as 'sat-*'. Can be repeated.",
        autocompletion=complete_node,
    ),
]
Existing = Annotated[
    bool, Option("--existing", help="Include the files that are already published.")
]
RemoveFiles = Annotated[
    bool,
    Option(
        "--remove-files",
        help="Remove each file from its node once it has a result, and no other job needs it.",
    ),
]
Model = Annotated[
    Path | None,
    Option(
        "--model",
        sets="model",
        read=str,
        help="ONNX model (.onnx) or WebAssembly module to run on each file.",
    ),
]
TimeLimit = Annotated[
    str,
    Option(
        "--time-limit",
        sets="deadline_s",
        read=parse_seconds,
        affects=("limits.wall_s",),
        help="Time limit for one run, such as 90s or 5m.",
    ),
]


@dataclass(frozen=True, kw_only=True)
class StandingOptions:
    """The options of `meshd standing run` that are also the keys of a standing job's table."""

    pattern: Pattern = None
    nodes: Nodes = None
    existing: Existing = False
    remove_files: RemoveFiles = False
    container: ContainerOptions
    model: Model = None
    shard: ShardOptions
    exclude: Exclusions = None
    time_limit: TimeLimit = "10m"
