"""The rotary position embedding (RoPE) of a language model, with the ways of scaling it."""

import math
from typing import Annotated, TypeAlias

import msgspec
import numpy as np
from msgspec import Meta

from meshd.host.workers.child.arrays import Array

Positive: TypeAlias = Annotated[float, Meta(gt=0, le=1e30)]

_REQUIRED = {
    "default": (),
    "dynamic": (),
    "linear": ("factor",),
    "llama3": ("factor", "low_freq_factor", "high_freq_factor"),
    "yarn": ("factor",),
}
"""The supported kinds of scaling, each with the keys that it needs.

Dynamic scaling begins only beyond the model's context length, which meshd never exceeds.
"""


class Rotary(msgspec.Struct, frozen=True):
    """The settings of a rotary position embedding, named as in transformers' `rope_parameters`."""

    rope_type: str = "default"
    rope_theta: Annotated[float, Meta(gt=1, le=1e30)] = 10_000.0
    partial_rotary_factor: float = 1.0
    factor: Positive | None = None
    original_max_position_embeddings: Positive = 1.0
    low_freq_factor: Positive | None = None
    high_freq_factor: Positive | None = None
    attention_factor: Positive | None = None
    beta_fast: Positive = 32.0
    beta_slow: Positive = 1.0
    mscale: Annotated[float, Meta(ge=0)] = 0.0
    mscale_all_dim: Annotated[float, Meta(ge=0)] = 0.0
    truncate: bool = True

    def __post_init__(self) -> None:
        if self.rope_type not in _REQUIRED:
            message = f"the rotary scaling {self.rope_type!r} is not supported"
            raise ValueError(f"{message}; these are: {', '.join(_REQUIRED)}")
        if self.partial_rotary_factor != 1:
            raise ValueError("a partial_rotary_factor other than 1 is not supported")
        for key in _REQUIRED[self.rope_type]:
            if getattr(self, key) is None:
                raise ValueError(f"the rotary scaling {self.rope_type!r} lacks {key}")
        if (self.high_freq_factor or math.inf) <= (self.low_freq_factor or 0):
            raise ValueError("high_freq_factor must be above low_freq_factor")

    def tables(self, context: int, head_size: int) -> tuple[Array, Array]:
        """Return the cosines and the sines, each with the shape (context, head_size / 2)."""
        plain: Array = self.rope_theta ** -(np.arange(0, head_size, 2) / head_size)
        kept = self._share_kept(plain)
        angles = np.arange(context)[:, None] * plain * (kept + (1 - kept) / (self.factor or 1))
        gain = self._yarn_gain() if self.rope_type == "yarn" else 1.0
        return (gain * np.cos(angles)).astype("f"), (gain * np.sin(angles)).astype("f")

    def _share_kept(self, frequencies: Array) -> Array | float:
        """Return the share of each frequency that is kept; the rest is divided by `factor`.

        Llama 3 and YaRN keep high frequencies, scale low ones, and interpolate between them.
        """
        turns_per_radian = self.original_max_position_embeddings / (2 * math.pi)
        if self.rope_type == "llama3":
            ends = self.low_freq_factor or 0, self.high_freq_factor or 0
            return np.asarray(np.interp(frequencies * turns_per_radian, ends, (0, 1)))
        if self.rope_type != "yarn":
            return float(self.rope_type != "linear")
        pairs = len(frequencies)
        low = pairs * math.log(turns_per_radian / self.beta_fast, self.rope_theta)
        high = pairs * math.log(turns_per_radian / self.beta_slow, self.rope_theta)
        low = max(0, math.floor(low) if self.truncate else low)
        high = min(2 * pairs - 1, math.ceil(high) if self.truncate else high)
        return np.asarray(1 - np.clip((np.arange(pairs) - low) / (high - low or 0.001), 0, 1))

    def _yarn_gain(self) -> float:
        """Return the factor by which YaRN (Peng et al., 2023) lengthens queries and keys."""
        if self.attention_factor is not None:
            return self.attention_factor
        growth = 0.1 * math.log(max(1.0, self.factor or 1))
        if self.mscale and self.mscale_all_dim:
            return (1 + self.mscale * growth) / (1 + self.mscale_all_dim * growth)
        return 1 + growth
