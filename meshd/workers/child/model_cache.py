"""Loaded models, kept for the next shard of the same model: bounded by count and bytes."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Generic, TypeVar

T = TypeVar("T")

MODELS_MAX = 4
BYTES_MAX = 512 << 20
"""Of model files; they take about as much memory. A single one may be larger."""


class ModelCache(Generic[T]):
    """The least recently used goes first."""

    def __init__(self, models_max: int = MODELS_MAX, bytes_max: int = BYTES_MAX) -> None:
        self.models_max = models_max
        self.bytes_max = bytes_max
        self._models: dict[Hashable, tuple[T, int]] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._models

    def get(self, key: Hashable) -> T | None:
        entry = self._models.pop(key, None)
        if entry is None:
            return None
        self._models[key] = entry
        return entry[0]

    def keep(self, key: Hashable, model: T, size: int) -> None:
        self._models.pop(key, None)
        while self._models and (
            len(self._models) >= self.models_max
            or size + sum(model_bytes for _, model_bytes in self._models.values()) > self.bytes_max
        ):
            del self._models[next(iter(self._models))]
        self._models[key] = (model, size)
