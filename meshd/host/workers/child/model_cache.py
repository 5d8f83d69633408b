"""An LRU cache that keeps models loaded between shards, bounded by count and by size."""

from collections.abc import Hashable

MODELS_MAX = 4
"""Default maximum number of models in a worker's cache."""

BYTES_MAX = 512 << 20
"""Default limit on the total file size of cached models, which approximates their memory use.

A single model that exceeds the limit is still cached, alone.
"""


class ModelCache[T]:
    """A cache of loaded models that evicts the least recently used model first."""

    def __init__(self, models_max: int = MODELS_MAX, bytes_max: int = BYTES_MAX) -> None:
        self.models_max = models_max
        self.bytes_max = bytes_max
        self._models: dict[Hashable, tuple[T, int]] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._models

    def get(self, key: Hashable) -> T | None:
        """Return the cached model and mark it as most recently used, or return None."""
        entry = self._models.pop(key, None)
        if entry is None:
            return None
        self._models[key] = entry
        return entry[0]

    def keep(self, key: Hashable, model: T, size: int) -> None:
        """Add a model of `size` bytes, evicting older models to make room."""
        self._models.pop(key, None)
        while self._models and (
            len(self._models) >= self.models_max
            or size + sum(model_bytes for _, model_bytes in self._models.values()) > self.bytes_max
        ):
            del self._models[next(iter(self._models))]
        self._models[key] = (model, size)
