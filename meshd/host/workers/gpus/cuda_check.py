"""A program that starts CUDA, and exits with the reason if that fails.

Starting CUDA also creates /dev/nvidia-uvm, which a confined program cannot. With `--context`, it
goes on to create a context on the first GPU, which takes some of that GPU's memory.
"""

import ctypes
import sys

NO_LIBRARY_STATUS = 3
"""The exit status on a machine that lacks CUDA's library."""


def main() -> None:
    """Start CUDA, or exit with a status other than 0."""
    try:
        cuda = ctypes.CDLL("libcuda.so.1")
    except OSError as error:
        sys.stderr.write(f"{error}\n")
        sys.exit(NO_LIBRARY_STATUS)
    code = cuda.cuInit(0)
    if not code and "--context" in sys.argv:
        code = cuda.cuDevicePrimaryCtxRetain(ctypes.byref(ctypes.c_void_p()), 0)
    if code:
        text = ctypes.c_char_p()
        cuda.cuGetErrorString(code, ctypes.byref(text))
        sys.exit(f"CUDA error {code}: {(text.value or b'unknown').decode()}")


if __name__ == "__main__":
    main()
