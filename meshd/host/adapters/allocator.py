"""Tunes the C library's memory allocator for streaming."""

_REUSED_BLOCK_BYTES = 8 << 20
"""Size up to which glibc takes blocks from a heap. It keeps up to twice as much free there."""


def reuse_freed_memory() -> None:
    """Make glibc keep freed buffers for reuse, instead of returning them to the kernel at once.

    A transfer otherwise takes a page fault for every 4 kB that it moves. Freeing one large block
    raises the dynamic mmap and trim thresholds (see mallopt(3)). Other allocators ignore it.
    """
    bytes(_REUSED_BLOCK_BYTES)
