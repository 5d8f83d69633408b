"""Recognises and replaces the first lines with which uv makes a script start a Python.

uv replaces a wheel's `#!python` with the path of the interpreter. If that path is long or has a
space, it writes a shell command instead, which Python reads as a string. That string displaces the
script's docstring, after which an import from `__future__` is a syntax error.
"""

import os
import re
import sys
from pathlib import Path

PLACEHOLDER = b"#!python\n"
"""The first line of a script in a wheel, which an installer replaces (PEP 427)."""

_DIRECT = re.compile(rb"#!(/.*)/python[^/\s]*\n")
"""Pattern of a line that names a Python by its path, with a group for the folder."""

_THROUGH_SHELL = re.compile(
    rb"""#!/bin/sh\n(#.*\n)?'''exec' ('/|"\$\(printf ).* "\$0" "\$@"\n' '''\n"""
)
"""Pattern of uv's shell command. A copy of the script's encoding line may precede it."""

_LAUNCHER = (
    b"#!/bin/sh\n\f#/ 2>/dev/null; "
    b'exec "$(command -p dirname -- "$(command -p realpath -- "$0")")/python" "$0" "$@" #'
)
"""A shell command that starts the Python beside a script, and that Python reads as a comment.

Python skips the form feed. The shell takes it for the start of a command, which fails silently.
"""


def script_body(path: Path) -> bytes | None:
    """Return the rest of a script that uv has made start this process's Python, or else None."""
    script = read_script(path)
    match = _DIRECT.match(script)
    own = Path(sys.executable).parent.resolve()
    if not match or Path(os.fsdecode(match[1])).resolve() != own:
        match = _THROUGH_SHELL.match(script)
    return script[match.end() :] if match else None


def with_launcher(body: bytes) -> bytes:
    """Return a script that starts the Python in its own folder, wherever that folder is.

    A comment or blank line that opens the body joins the launcher's line, because an encoding
    must be declared in the second line (PEP 263).
    """
    is_comment = re.match(rb"[ \t]*(#|\r?\n)", body)
    return _LAUNCHER + (b"" if is_comment else b"\n") + body


def repair_scripts(folder: Path) -> None:
    """Replace uv's shell command in the scripts of an environment's `bin` folder."""
    for path in folder.iterdir():
        if path.is_file() and not path.is_symlink():
            script = read_script(path)
            if match := _THROUGH_SHELL.match(script):
                path.write_bytes(with_launcher(script[match.end() :]))


def read_script(path: Path) -> bytes:
    """Return the contents of a script, or nothing for another file, which may be large."""
    with path.open("rb") as file:
        return b"#!" + file.read() if file.read(2) == b"#!" else b""
