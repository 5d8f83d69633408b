"""The `meshd job result` command, which downloads the outputs of a job's shards.

The arrays from a model are concatenated and converted. All other outputs are copied byte for byte.
"""

import sys
from base64 import b64decode
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from itertools import groupby
from pathlib import Path
from typing import Annotated, Any

from meshd.base.options import Option
from meshd.cli.job import JobName
from meshd.cli.job_reuse import describe_reuse
from meshd.cli.out_option import is_stdout
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    check_room,
    format_bytes,
    format_count,
    print_chunks,
    print_records,
)
from meshd.client.connection import Client, job_path
from meshd.client.download import is_arrays, save_outputs
from meshd.client.out_files import save_out_files, unreported_error
from meshd.core.files import LISTING_HEAD
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.terminal import (
    print_json,
    print_status,
    print_warning,
    working,
)
from protocols.errors import InputError, MeshError

Output = Annotated[
    str | None,
    Option(
        "--out",
        "-o",
        help="File to write the combined results to, - for stdout, or FOLDER/ (with the slash) "
        "for one file per shard. Default: stdout.",
    ),
]
Outputs = Annotated[
    Path | None,
    Option(
        "--out-files",
        metavar="DIR",
        help="Folder for the other files that the programs wrote to out/. Each shard gets a "
        "subfolder, such as DIR/shard-0000.",
    ),
]
Partial = Annotated[
    bool,
    Option(
        "--partial",
        help="Fetch the results of the finished shards even if the job is still running, has "
        "failed or was cancelled.",
    ),
]


def result(
    job: JobName,
    output: Output = None,
    partial: Partial = False,
    home: Home = None,
    json: Json = False,
    outputs: Outputs = None,
) -> None:
    """Download the results of a job.

    Run this on the job's sink, the node that stores its results. The output arrays of a model are
    concatenated and written as .csv, .json or .npz, depending on the file's extension. The output
    of programs is written unchanged. Their other files in out/ are downloaded with --out-files.
    For a job that has published its outputs, the files are listed with their holders and sources,
    or as removed or lost.

    Example: meshd job result 3f2a -o labels.csv
    """
    to_stdout = is_stdout(output, json=json)
    client = Client(home)
    answer = client.outputs(job, partial=partial)
    rows = [row | {"number": number} for number, row in enumerate(answer) if row["cid"]]
    missing = [row["shard"] for row in answer if not row["cid"]]
    if missing:
        print_warning(f"{len(missing)} of {len(answer)} shards are missing: {_ranges(missing)}")
    _report_warnings_and_reuse(client, job)
    if outputs is not None and rows:
        _write_out_files(client, answer, outputs.expanduser())
    elif not json:
        mention_out_files(job, answer)
    if json and output is None:
        print_json(_with_published(_without_data(answer), _published(client, job, rows)))
    elif not rows:
        raise MeshError("not-finished", f"no shard of {job} has a result")
    elif output is None and (published := _published(client, job, rows)) is not None:
        _print_published(job, published)
    elif output is None or to_stdout:
        print_chunks(_printable(_joined(client, rows, "")))
    else:
        with working(f"writing {output}"):
            paths = _write(client, rows, output)
        if json:
            print_json(
                {"files": list(map(str, paths)), "shards": _without_data(rows), "missing": missing}
            )
        else:
            print_status(f"{format_count(len(rows), 'shard')} in {output}")


def _report_warnings_and_reuse(client: Client, job: str) -> None:
    with suppress(MeshError):  # A sink need not have the job's record.
        state = client.get(job_path(job))
        for warning in state.get("run_warnings", ()):
            print_warning(warning)
        for line in describe_reuse(state):
            print_status(line)


def mention_out_files(job: str, rows: list[dict[str, Any]]) -> None:
    """Say on stderr how to download the other files in `out/`, if any of these outputs has some."""
    if count := sum(bool(row.get("files_cid")) for row in rows):
        shards = format_count(count, "shard")
        print_status(f"{shards} left files in out/: meshd job result {job} --out-files DIR")


def _write_out_files(client: Client, rows: list[dict[str, Any]], folder: Path) -> None:
    """Download the files that have arrived, and then fail if an earlier release has lost any."""
    with working(f"writing {folder}"):
        paths = save_out_files(client, rows, folder)
    print_status(f"{format_count(len(paths), 'file')} from out/ in {folder}")
    if error := unreported_error(rows):
        raise error


def _published(client: Client, job: str, rows: list[dict[str, Any]]) -> list[dict[str, Any]] | None:
    """Return the files that a job has published, or None if its results are not listings.

    Each is a `PublishedOutput` record with the names of its holders.
    """
    if not rows or not _is_listing(client, rows[0]):
        return None
    answer = client.get(job_path(job, "/files"))
    if not answer["job"]["shards"]:  # Its program has only printed something like a listing.
        return None
    if unread := sorted(map(int, answer["job"]["unread"])):
        print_warning(f"the listings of these shards cannot be read: {_ranges(unread)}")
    names = answer["node_names"]
    return [
        file | {"holder_names": sorted(names[node] for node in file["holders"])}
        for file in answer["job"]["outputs"]
    ]


def _is_listing(client: Client, row: dict[str, Any]) -> bool:
    if "data" in row:
        return b64decode(row["data"]).startswith(LISTING_HEAD)
    with closing(client.blob_chunks(row["cid"])) as chunks:
        return next(chunks, b"").startswith(LISTING_HEAD)


def _print_published(job: str, files: list[dict[str, Any]]) -> None:
    columns: Columns = {
        "NAME": "name",
        "SIZE": lambda file: format_bytes(file["bytes"]),
        "HOLDERS": _describe_holders,
    }
    if any(file["source"] for file in files):
        columns = {**columns, "SOURCE": lambda file: file["source"] or None}
    print_records(files, columns, "the job has published no files")
    if count := sum(file["state"] in ("removed", "lost") for file in files):
        total = format_count(len(files), "file")
        print_warning(
            f"{job} lacks {count:,} of its {total}; to make them again: meshd job retry {job}"
        )


def _describe_holders(file: dict[str, Any]) -> str:
    if file["state"] == "lost":
        return "lost: every holder is gone"
    return ", ".join(file["holder_names"]) or str(file["state"])


def _with_published(
    rows: list[dict[str, Any]], files: list[dict[str, Any]] | None
) -> list[dict[str, Any]]:
    """Return the results of shards, each with its files if the job has published its outputs."""
    if files is None:
        return rows
    by_shard = defaultdict(list)
    for file in files:
        by_shard[file["shard"]].append(file)
    return [row | {"published": by_shard[row["shard"]]} for row in rows]


def _ranges(numbers: list[int]) -> str:
    """Format ascending numbers with long runs abbreviated, as in "1, 2, 5-9"."""
    runs = [[n for _, n in run] for _, run in groupby(enumerate(numbers), lambda at: at[1] - at[0])]
    return ", ".join(
        f"{run[0]}-{run[-1]}" if len(run) > 3 else ", ".join(map(str, run)) for run in runs
    )


def _printable(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if sys.stdout.isatty() and b"\0" in chunk:
            raise InputError("usage", "the result is not text; write it to a file with -o FILE")
        yield chunk


def _without_data(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [{key: value for key, value in row.items() if key != "data"} for row in rows]


def _write(client: Client, rows: list[dict[str, Any]], output: str) -> list[Path]:
    """Write the results to `output`, and return the paths of the files written.

    If `output` is a folder, each shard gets a file such as `shard-0000.npz` or `shard-0000.out`.
    """
    path = Path(output).expanduser()
    if not output.endswith(("/", "/.")) and not path.is_dir():
        check_room(path, sum(row["bytes"] or 0 for row in rows))
        write_file(path, _joined(client, rows, path.suffix.lower()))
        return [path]
    return save_outputs(client, rows, path)


def _joined(client: Client, rows: list[dict[str, Any]], ending: str) -> Iterator[bytes]:
    """Return the combined output of all shards in chunks, with arrays in the format `ending`."""
    if not all(is_arrays(client, row) for row in rows):
        return (chunk for row in rows for chunk in client.output_chunks(row))
    from meshd.cli.array_formats import format_outputs  # imports NumPy

    return format_outputs(map(client.output_chunks, rows), ending)
