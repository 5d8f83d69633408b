"""The option `--out`, for which a dash means standard output.

A command that writes one file declares the option as a string, because `Path` cannot tell "-" from
"./-". If it is declared as a `Path`, as a folder is, `MeshCommand` refuses the dash.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path

from meshd.host.adapters.output_file import names_stdout
from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.adapters.terminal import print_bytes
from protocols.errors import InputError

CHUNK_BYTES = 1 << 20
"""Number of bytes that are copied to standard output at a time."""


def is_stdout(out: str | None, *, json: bool = False, binary: bool = False) -> bool:
    """Return whether the value of `--out` means standard output.

    Raises:
        InputError: "usage" if it does, but `--json` prints there too, or `binary` data would reach
            a terminal.
    """
    if out != "-":
        # Under its other names too, a command's report must not be mixed with redirected data.
        is_named = out is not None and names_stdout(Path(out))
        return is_named and not json and not sys.stdout.isatty()
    if json:
        raise InputError("usage", "-o - and --json both write to stdout; omit one, or give -o FILE")
    if binary and sys.stdout.isatty():
        raise InputError("usage", "the output is not text; redirect it, or give -o FILE")
    return True


@contextmanager
def printed_file(suffix: str) -> Iterator[Path]:
    """Yield a temporary path for code that needs one, and then copy that file to standard output.

    Whatever the block prints goes to standard error.
    """
    with scratch_folder() as folder:
        path = folder / f"stdout{suffix}"
        with redirect_stdout(sys.stderr):
            yield path
        with path.open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                print_bytes(chunk)
