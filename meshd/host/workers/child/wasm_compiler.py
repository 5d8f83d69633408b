"""The entry point of a process that compiles one WebAssembly module to its standard output.

The first argument is "fuel" or "plain". The others are the open file descriptors of the module's
parts. See `meshd/host/workers/compiled_modules.py`.
"""

import os
import sys

from meshd.host.adapters.terminal import print_bytes, print_status
from meshd.host.workers.child import limits
from meshd.host.workers.child.wasm import machine_code
from meshd.host.workers.pipe import BAD_MODULE_STATUS
from protocols.errors import MeshError

COMPILER_BYTES_MAX = 8 << 30
"""Maximum memory that compiling one WebAssembly module may allocate."""


def main() -> None:
    """Compile the module, or explain on stderr why it is invalid."""
    limits.prepare_process()
    data = b""
    for descriptor in sys.argv[2:]:
        with os.fdopen(int(descriptor), "rb") as part:
            data += part.read()
    try:
        with limits.memory(COMPILER_BYTES_MAX):
            code = machine_code(data, counted=sys.argv[1] == "fuel")
    except MeshError as error:
        print_status(error.message)
        sys.exit(BAD_MODULE_STATUS)
    print_bytes(bytes(code))
