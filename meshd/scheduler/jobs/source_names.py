"""The provenance of a shard: the name of the original file from which its input descends.

A source name has no node, no job id and no shard number, so it is the same in every run of a
pipeline. It is derived from `JobRow.input_names`, where a published input is labelled NODE:NAME.
"""

import re

from meshd.network.files.outputs import SOURCE_MARK
from meshd.scheduler.jobs.states import JobRow
from protocols.bounds import TEXT_MAX
from protocols.job import Input
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import Cid

_STDIN_LABEL = "standard input"
"""The label of an input that `job run --stdin` has read, which is not the name of a file."""

_OUTPUT = re.compile(
    r".+?/(?:[0-9a-f]{16}|[^/@]+@[0-9a-f]+)/shard-[0-9]{4,}(?:\.out|\.npz|/(?P<path>.+))", re.DOTALL
)
"""Pattern of the name under which a job publishes an output, with its path below `out/`."""


def source_name(row: JobRow, shard: int) -> str:
    """Return the name of the file from which a shard descends, or "" for none or several.

    A shard without an input of its own inherits the source of the shards whose outputs it takes.
    """
    labels = row.input_names
    if not labels:
        return ""
    cached: tuple[tuple[str, ...], list[str]] | None = row.spec.cache.get("sources")
    if cached is None or cached[0] is not labels:
        cached = row.spec.cache["sources"] = (labels, _sources(row.spec, labels))
    return cached[1][shard]


def output_source_name(source: str, path_in_shard: str) -> str:
    """Return the source name of an output, such as "raw/a.tif" or "raw/a.tif/tiles/3.png".

    Args:
        source: The source name of the shard that made the output.
        path_in_shard: The output's path below `out/`, or "" for the shard's standard output.
    """
    return "/".join(part for part in (source, path_in_shard) if part)


def held_label(node_name: str, name: str) -> str:
    """Return the entry of `JobRow.input_names` for an input that a node holds."""
    return f"{node_name.replace(':', '-')}:{name}"


def input_label(row: JobRow, shard: int) -> str:
    """Return the name by which a user knows a shard's input, or "" if it has none.

    A predecessor's output that descends from no file is shown under its published name.
    """
    labels = row.input_names or ()
    label = labels[shard] if shard < len(labels) else ""
    files = row.following.files if row.following else ()
    has_only_node = label.endswith(":") and label.count(":") == 1
    return label + files[shard] if has_only_node and shard < len(files) else label


def may_take_output(row: JobRow, shard: int) -> bool:
    """Return whether a shard's published input may be a job's output, judging by its label."""
    label = input_label(row, shard)
    return bool(row.following) or "/shard-" in label or SOURCE_MARK in label


def held_inputs_of(shard: ShardSpec) -> list[Input]:
    """Return a shard's published inputs, its own or gathered ones, each with its holder."""
    if shard.held_by and shard.input:
        return [Input(shard.input, shard.held_by)]
    return [Input(cid, file.holder) for cid, file in shard.gathered_inputs]


def describe_input(row: JobRow, shard: int, cid: Cid | None = None) -> str:
    """Return words such as "the input of shard 3 (sat:a.tif)" for a message.

    Args:
        cid: The input that is meant, if the shard gathers several.
    """
    for gathered, file in row.spec.shards[shard].gathered_inputs:
        if gathered == cid:
            return f"an input of shard {shard} ({file.name})"
    name = input_label(row, shard) or row.spec.shards[shard].input
    return f"the input of shard {shard} ({name})"


def _sources(spec: JobSpec, labels: tuple[str, ...]) -> list[str]:
    """Return the source name of each shard of a job."""
    # Two names are enough to know that a shard has several sources.
    found: dict[int, list[str]] = {}
    for index, shard in enumerate(spec.shards):
        label = labels[index] if index < len(labels) else ""
        if label and label != _STDIN_LABEL:
            name = _held_source(label) if shard.held_by else label
            # No environment variable can hold a NUL, which only a client of the API could send.
            found[index] = [name.replace("\0", "\\x00")[-TEXT_MAX:]]
        else:
            inherited = {name for taken in shard.takes for name in found.get(taken, ())}
            found[index] = sorted(inherited)[:2]
    return [names[0] if len(names) == 1 else "" for names in found.values()]


def _held_source(label: str) -> str:
    """Return the source name in the label of a published input."""
    made, mark, source = label.partition(SOURCE_MARK)
    if mark and ("/shard-" in made or made.startswith("...")):  # A long label loses its start.
        return source
    name = label.split(":", 1)[-1]
    output = _OUTPUT.fullmatch(name)
    return output["path"] or "" if output else name
