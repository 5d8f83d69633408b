"""Builds small WebAssembly programs, and runs them in real workers."""

from wasmtime import wat2wasm
from worker_harness import WorkerHarness

from meshd.core import ShardFinished

WASI = '(import "wasi_snapshot_preview1" "{}" (func ${} {}))'
"""A WAT template that imports a WASI function, given its name, local name and signature."""

READ = WASI.format("fd_read", "read", "(param i32 i32 i32 i32) (result i32)")
"""The WAT import of WASI's `fd_read`."""

WRITE = WASI.format("fd_write", "write", "(param i32 i32 i32 i32) (result i32)")
"""The WAT import of WASI's `fd_write`."""

OPEN = WASI.format("path_open", "open", "(param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)")
"""The WAT import of WASI's `path_open`."""

BASE = """
(module {imports} (memory (export "memory") 2)
  (func $copy (param $from i32) (param $to i32)
    (loop $more
      (i32.store (i32.const 0) (i32.const 1024))
      (i32.store (i32.const 4) (i32.const 4096))
      (drop (call $read (local.get $from) (i32.const 0) (i32.const 1) (i32.const 8)))
      (if (i32.load (i32.const 8)) (then
        (i32.store (i32.const 4) (i32.load (i32.const 8)))
        (drop (call $write (local.get $to) (i32.const 0) (i32.const 1) (i32.const 8)))
        (br $more)))))
  {data}
  (func (export "_start") {start}))
"""
"""A WAT module template with a function `$copy` that copies one file descriptor to another.

Its memory has an iovec at offset 0, a byte count at 8, a new descriptor at 12, and the buffer at
1,024.
"""


def program(start: str, data: str = "", imports: str = READ + WRITE) -> bytes:
    return bytes(wat2wasm(BASE.format(start=start, data=data, imports=imports)))


CAT = program("(call $copy (i32.const 0) (i32.const 1))")
"""A WebAssembly module that copies stdin to stdout."""


def open_call(folder: int, path: str, *, write: bool) -> tuple[str, str]:
    """Return WAT that opens a file in a preopened folder, and the data segment with its name.

    The new file descriptor is stored at offset 12.
    """
    name = f'(data (i32.const 512) "{path}")'
    rights, flags = ("64", "1") if write else ("2", "0")
    call = (
        f"(call $open (i32.const {folder}) (i32.const 0) (i32.const 512) (i32.const {len(path)})"
        f" (i32.const {flags}) (i64.const {rights}) (i64.const 0) (i32.const 0) (i32.const 12))"
    )
    return call, name


async def run(
    harness: WorkerHarness, module: bytes, data: bytes = b"", **fields: object
) -> ShardFinished:
    inputs = (harness.blobs.put(data),)
    shard = {"kind": "wasm", "inputs": inputs, "model": harness.blobs.put(module), **fields}
    return await harness.outcome(**shard)


def output_of(harness: WorkerHarness, finished: ShardFinished) -> bytes:
    assert finished.code == "ok", finished
    assert finished.output is not None
    return bytes(harness.blobs.get(finished.output) or b"")
