"""Independent, reproducible random values, each derived by hashing the seed with a key.

There is no shared generator, so adding or removing one use of randomness does not affect any other.
"""

import hashlib
from random import Random


def random_bits(seed: int, *key: str | int) -> int:
    """Return a pseudorandom 64-bit integer that depends only on the seed and the key."""
    text = "\x1f".join((str(seed), *map(str, key)))
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big")


def random_fraction(seed: int, *key: str | int) -> float:
    """Return a pseudorandom number in [0, 1) that depends only on the seed and the key."""
    return (random_bits(seed, *key) >> 11) / (1 << 53)


def random_stream(seed: int, *key: str | int) -> Random:
    """Return a new random number generator whose output depends only on the seed and the key."""
    return Random(random_bits(seed, *key))
