"""Splits a job's input into one piece per shard, and fills in each shard's command line."""

from __future__ import annotations

import math
import tempfile
from collections.abc import Container, Iterator
from itertools import accumulate, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshd.host.adapters.atomic_file import unwritable_error
from meshd.host.jobfiles.content import READ_BYTES, Content, ContentSpool
from meshd.host.jobfiles.onnx_weights import inspect_model_file
from meshd.host.jobfiles.schema import WorkSpec
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.host.workers.child.arrays import ArrayReader


def split_inputs(work: WorkSpec, count: int, folder: Path) -> list[Content | None]:
    """Return the input of each of `count` shards. Each entry is None if the work has no input."""
    if work.inputs:
        return [Content.of(folder / name) for name in work.input_names]
    if not work.input:
        return [None] * count
    path = folder / work.input
    split = work.split or ("rows" if work.kind == "onnx" else "lines")
    if split == "rows":
        return [*split_rows(path, count, folder / work.model)]
    content = Content.of(path)
    if split == "whole" or count == 1:
        return [content] * count
    if split == "bytes":
        return [*split_bytes(content, count)]
    return [*split_lines(content, count, lf_only=_has_line_feed(content))]


def split_rows(path: Path, shards: int, model: Path | None = None) -> list[Content]:
    """Split the arrays of an .npy or .npz file along their first axis, into one file per shard.

    Args:
        model: The ONNX model that reads the arrays. Its settings go whole to every shard.

    Raises:
        InputError: "bad-input" if the file is invalid or its arrays differ in length.
    """
    from meshd.host.workers.child import arrays  # importing numpy takes 100 ms

    try:
        with arrays.open_readers(path) as readers:
            whole = {name: reader.outline for name, reader in readers.items()}
            parts = split_for_model(whole, shards, model)
            if set(whole) == {""} and readers[""].is_plain:
                return _npy_files(path, [part[""] for part in parts])
            files = (_rewritten(readers, part) for part in parts)
            if sum(each.nbytes for part in parts for each in part.values()) <= READ_BYTES:
                return [Content.of(b"".join(chunks)) for chunks in files]
            return list(map(ContentSpool().add, files))
    except MeshError as error:
        raise InputError(error.code, f"{path}: {error.message}") from None
    except OSError as error:
        raise unwritable_error(Path(tempfile.gettempdir()), error) from None


def split_for_model(whole: dict[str, Any], shards: int, model: Path | None) -> list[dict[str, Any]]:
    """Split arrays as `split_arrays` does, and ask the ONNX model which of them are settings."""
    if model is None or len(whole) < 2:
        return split_arrays(whole, shards)
    return split_arrays(whole, shards, settings_in(whole, inspect_model_file(model), shards))


def settings_in(whole: dict[str, Any], session: Any, shards: int) -> set[str]:
    """Return the names of the arrays that already have their model input's whole fixed shape.

    Such an array holds settings rather than rows. If the model has no other input to split, there
    are none, because every shard would compute the same output.
    """
    inputs = (*session.get_inputs(), *session.get_overridable_initializers())
    shapes = {each.name: tuple(each.shape) for each in inputs if each.name in whole}
    fixed = {name for name, shape in shapes.items() if whole[name].shape == shape}
    has_rows = any(whole[name].ndim for name in shapes.keys() - fixed)
    return fixed if has_rows or shards == 1 else set()


def split_arrays(
    whole: dict[str, Any], shards: int, settings: Container[str] = ()
) -> list[dict[str, Any]]:
    """Split named arrays along their first axis, and return the arrays of each shard.

    The shards' row counts differ by at most one. Scalars and the arrays named in `settings` are
    given to every shard.
    """
    import numpy as np

    rows = rows_of(whole, settings)
    parts = {
        name: np.array_split(array, shards)
        if array.shape[:1] == (rows,) and name not in settings
        else [array] * shards
        for name, array in whole.items()
    }
    return [{name: split[shard] for name, split in parts.items()} for shard in range(shards)]


def rows_of(whole: dict[str, Any], settings: Container[str] = ()) -> int:
    """Return the length of the first axis, which all arrays except scalars and `settings` share.

    Raises:
        MeshError: "bad-input" if the lengths differ or no array has an axis.
    """
    rows = {
        name: len(array)
        for name, array in whole.items()
        if array.size != 1 and name not in settings
    }
    if len(set(rows.values())) > 1 or not any(array.ndim for array in whole.values()):
        lengths = (
            ", ".join(f"{name!r} has {count}" for name, count in rows.items()) or "all are scalars"
        )
        message = f"it cannot be split: its arrays need a first axis of the same length; {lengths}"
        raise MeshError("bad-input", message)
    return next(iter(rows.values()), 1)


def count_text_lines(content: Content, enough: float) -> int:
    """Count the lines at which `split_inputs` can split a text, as `count_lines` does."""
    return count_lines(content, enough, lf_only=_has_line_feed(content))


def _has_line_feed(content: Content) -> bool:
    """Return whether a text has an LF. If so, a lone CR is data, as it is to the shell's tools."""
    return any(b"\n" in chunk for chunk in content.chunks())


def count_lines(content: Content, enough: float = math.inf, *, lf_only: bool = False) -> int:
    """Count the lines in `content`, stopping early once at least `enough` have been seen.

    Lines end with LF, CRLF or, unless `lf_only` is set, a lone CR.
    """
    last = bytes(content.between(content.size - 1, content.size))
    count = int(last not in (b"\n" if lf_only else b"\r\n"))
    for block in _blocks(content, lf_only):
        count += _line_ends(block)
        if count >= enough:
            break
    return count


def split_lines(content: Content, shards: int, *, lf_only: bool = False) -> list[Content]:
    """Split a text at line boundaries into pieces whose line counts differ by at most one."""
    if shards == 1:
        return [content]
    total = count_lines(content, lf_only=lf_only)
    wanted = [total * shard // shards for shard in range(shards - 1, 0, -1)]
    edges = [0]
    lines = 0
    offset = 0
    for block in _blocks(content, lf_only):
        count = _line_ends(block)
        ends = list[int]()
        while wanted and wanted[-1] <= lines + count:
            ends = ends or [0, *accumulate(map(len, block.splitlines(keepends=True)))]
            edges.append(offset + ends[wanted.pop() - lines])
        lines = lines + count
        offset = offset + len(block)
    return [content.between(a, b) for a, b in pairwise([*edges, content.size])]


def _blocks(content: Content, lf_only: bool) -> Iterator[bytes]:
    """Yield the content in chunks in which to find line ends, never splitting a CRLF pair.

    With `lf_only`, each CR is replaced by a space.
    """
    if lf_only:
        yield from (chunk.replace(b"\r", b" ") for chunk in content.chunks())
        return
    rest = b""
    for chunk in content.chunks():
        yield rest + chunk.removesuffix(b"\r")
        rest = b"\r" if chunk.endswith(b"\r") else b""
    yield rest


def _line_ends(block: bytes) -> int:
    lone_returns = block.count(b"\r") - block.count(b"\r\n") if b"\r" in block else 0
    return block.count(b"\n") + lone_returns


def split_bytes(content: Content, shards: int) -> list[Content]:
    """Split content at arbitrary offsets into pieces whose sizes differ by at most one byte."""
    edges = [content.size * i // shards for i in range(shards + 1)]
    return [content.between(a, b) for a, b in pairwise(edges)]


def shard_command(work: WorkSpec, shard: int, shards: int) -> tuple[str, ...]:
    """Return one shard's arguments, with {shard}, {shards}, {begin} and {end} substituted.

    Unlike `str.format`, this leaves all other braces unchanged.
    """
    numbers = {"shard": shard, "shards": shards}
    if work.range is not None:
        begin = work.range[0]
        length = work.range[1] - work.range[0]
        numbers["begin"] = begin + length * shard // shards
        numbers["end"] = begin + length * (shard + 1) // shards
    command = list(work.arguments)
    for name, number in numbers.items():
        command = [part.replace(f"{{{name}}}", str(number)) for part in command]
    return tuple(command)


def _npy_files(path: Path, parts: list[Any]) -> list[Content]:
    """Return an .npy file for each part of an array: a new header and a range of the original."""
    from meshd.host.workers.child import arrays

    with path.open("rb") as file:
        arrays.ArrayReader(file)
        offset = file.tell()
    values = Content.of(path)
    files = []
    for part in parts:
        header = arrays.npy_header(part.dtype, part.shape)
        files.append(Content.of(header) + values.between(offset, offset + part.nbytes))
        offset += part.nbytes
    return files


def _rewritten(readers: dict[str, ArrayReader], part: dict[str, Any]) -> Iterator[bytes]:
    """Yield the next shard's .npy or .npz file, whose arrays have the shapes of those in `part`."""
    import zipfile

    from meshd.host.workers.child import arrays

    with tempfile.TemporaryFile() as file:
        if set(part) == {""}:
            readers[""].copy(file, part[""].shape)
        else:
            with zipfile.ZipFile(file, "w") as archive:
                for name, array in part.items():
                    with arrays.new_member(archive, name) as member:
                        readers[name].copy(member, array.shape)
        file.seek(0)
        while chunk := file.read(READ_BYTES):
            yield chunk
