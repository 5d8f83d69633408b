"""Build a range of a language model's layers as one ONNX model: a stage for pipeline parallelism.

The first stage takes token ids (`ids`), and later stages take hidden states (`hidden`). Every stage
also takes the index of the last token (`last`) and the sequence length (`total`). The last stage
outputs the `logits` of the last token, and the others output hidden states (`next`). The KV cache
inputs `past.*` and outputs `present.*` are bound to the same buffers at run time, so the cache is
updated in place.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from meshd.models.checkpoint import Checkpoint, DecoderConfig
from meshd.workers.child.arrays import Array
from protocols.errors import InputError

BLOCK = 32
"""Number of consecutive weights that share one scale factor in block-wise quantisation."""

_CONTRIB = "com.microsoft"
"""ONNX domain of onnxruntime's contrib operators, such as GroupQueryAttention."""


class StageGraph:
    """Builder for the ONNX graph of one stage of a language model. Use each instance once.

    Args:
        checkpoint: The model's configuration and weights.
        bits: Precision of the weights: 32 for floats, or 8 or 4 for block-wise quantisation.
        context: Maximum sequence length in tokens.
    """

    def __init__(self, checkpoint: Checkpoint, bits: int, context: int) -> None:
        self._checkpoint = checkpoint
        self._config = checkpoint.config
        self._bits = bits
        self._context = context
        self._is_gpt2 = checkpoint.config.model_type == "gpt2"
        self._table = "wte.weight" if self._is_gpt2 else "embed_tokens.weight"
        self._nodes: list[Any] = []
        self._weights: dict[str, Array] = {}

    def build(self, layers: range) -> bytes:
        """Return the serialised ONNX model that computes the given layers.

        The first stage includes the token embedding, and the last stage includes the output head.
        """
        config = self._config
        floats = TensorProto.FLOAT
        hidden = [1, "tokens", config.hidden_size]
        inputs: list[Any] = [("last", TensorProto.INT32, [1]), ("total", TensorProto.INT32, [])]
        outputs: list[Any] = []
        if layers.start == 0:
            names = ("ids", "positions") if self._is_gpt2 else ("ids",)
            inputs += [(name, TensorProto.INT64, [1, "tokens"]) for name in names]
            x = self._embed()
        else:
            x = "hidden"
            inputs.append((x, floats, hidden))
        for layer in layers:
            x = self._gpt2_layer(x, layer) if self._is_gpt2 else self._llama_layer(x, layer)
            cache = [1, config.cache_heads, "context", config.head_size]
            inputs += [(f"past.{layer}.{kind}", floats, cache) for kind in ("key", "value")]
            outputs += [(f"present.{layer}.{kind}", floats, cache) for kind in ("key", "value")]
        is_last = layers.stop == config.num_hidden_layers
        outputs.append(("logits", floats, [1, 1, None]) if is_last else ("next", floats, hidden))
        x = self._head(x) if is_last else x
        self._nodes.append(helper.make_node("Identity", [x], [outputs[-1][0]]))
        graph = helper.make_graph(
            self._nodes,
            "stage",
            [helper.make_tensor_value_info(*each) for each in inputs],
            [helper.make_tensor_value_info(*each) for each in outputs],
            [numpy_helper.from_array(array, name) for name, array in self._weights.items()],
        )
        opsets = [helper.make_opsetid("", 20), helper.make_opsetid(_CONTRIB, 1)]
        model = helper.make_model(graph, opset_imports=opsets, ir_version=10)
        return bytes(model.SerializeToString(deterministic=True))

    # --- embedding and output head ----------------------------------------------------------------

    def _embed(self) -> str:
        table = self._checkpoint.read(self._table)
        table = table if self._bits == 32 else table.astype(np.float16)
        x = self._op("Gather", self._constant("embedding", table), "ids")
        x = self._op("Cast", x, to=TensorProto.FLOAT)
        if self._is_gpt2:
            x = self._op("Add", x, self._op("Gather", self._weight("wpe.weight"), "positions"))
        return x

    def _head(self, x: str) -> str:
        x = self._op("Gather", x, self._constant("final", np.array([-1])), axis=1)
        x = self._norm(x, "ln_f" if self._is_gpt2 else "norm")
        name = "lm_head.weight" if self._checkpoint.has("lm_head.weight") else self._table
        bits = max(self._bits, 8)  # A 4-bit output head ruins the generated text.
        return self._product(x, self._checkpoint.read(name), "head", bits)

    # --- layers -----------------------------------------------------------------------------------

    def _llama_layer(self, x: str, layer: int) -> str:
        at = f"layers.{layer}."
        y = self._norm(x, at + "input_layernorm")
        q, k, v = (self._linear(y, f"{at}self_attn.{name}_proj") for name in "qkv")
        if self._checkpoint.has(at + "self_attn.q_norm.weight"):
            q = self._norm_heads(q, at + "self_attn.q_norm")
            k = self._norm_heads(k, at + "self_attn.k_norm")
        y = self._attend((q, k, v), layer, self._rotary())
        x = self._op("Add", x, self._linear(y, at + "self_attn.o_proj"))
        y = self._norm(x, at + "post_attention_layernorm")
        gate = self._linear(y, at + "mlp.gate_proj")
        gate = self._op("Mul", gate, self._op("Sigmoid", gate))
        y = self._op("Mul", gate, self._linear(y, at + "mlp.up_proj"))
        return self._op("Add", x, self._linear(y, at + "mlp.down_proj"))

    def _gpt2_layer(self, x: str, layer: int) -> str:
        at = f"h.{layer}."
        joined = self._linear(self._norm(x, at + "ln_1"), at + "attn.c_attn")
        parts = tuple(f"{joined}/{part}" for part in "qkv")
        self._nodes.append(helper.make_node("Split", [joined], parts, axis=-1, num_outputs=3))
        x = self._op("Add", x, self._linear(self._attend(parts, layer, ()), at + "attn.c_proj"))
        y = self._linear(self._norm(x, at + "ln_2"), at + "mlp.c_fc")
        y = self._op("FastGelu", y, domain=_CONTRIB)
        return self._op("Add", x, self._linear(y, at + "mlp.c_proj"))

    def _attend(self, qkv: tuple[str, ...], layer: int, rotary: tuple[str, ...]) -> str:
        made = self._op(
            "GroupQueryAttention",
            *(*qkv, f"past.{layer}.key", f"past.{layer}.value", "last", "total", *rotary),
            domain=_CONTRIB,
            num_heads=self._config.num_attention_heads,
            kv_num_heads=self._config.cache_heads,
            do_rotary=int(bool(rotary)),
        )
        self._nodes[-1].output.extend([f"present.{layer}.key", f"present.{layer}.value"])
        return made

    def _rotary(self) -> tuple[str, ...]:
        """Add the cosine and sine tables for rotary position embedding, and return their names."""
        if "cos" not in self._weights:
            angles = np.arange(self._context)[:, None] * rotary_frequencies(self._config)
            self._constant("cos", np.cos(angles).astype(np.float32))
            self._constant("sin", np.sin(angles).astype(np.float32))
        return "cos", "sin"

    def _norm(self, x: str, name: str) -> str:
        scale = self._weight(name + ".weight")
        epsilon = self._config.rms_norm_eps
        if self._is_gpt2:
            bias = self._weight(name + ".bias")
            return self._op("LayerNormalization", x, scale, bias, epsilon=epsilon)
        return self._op("SimplifiedLayerNormalization", x, scale, epsilon=epsilon)

    def _norm_heads(self, x: str, name: str) -> str:
        by_head = self._constant("by head", np.array([1, -1, self._config.head_size]))
        normed = self._norm(self._op("Reshape", x, by_head), name)
        return self._op("Reshape", normed, self._op("Shape", x))

    def _linear(self, x: str, name: str) -> str:
        weight = self._checkpoint.read(name + ".weight")
        made = self._product(x, weight.T if self._is_gpt2 else weight, name, self._bits)
        has_bias = self._checkpoint.has(name + ".bias")
        return self._op("Add", made, self._weight(name + ".bias")) if has_bias else made

    def _product(self, x: str, weight: Array, name: str, bits: int) -> str:
        """Add a multiplication of `x` by a weight matrix, and return the name of the result.

        `weight` has the shape (outputs, inputs). It is quantised to `bits`, unless `bits` is 32 or
        the number of inputs is not a multiple of `BLOCK`.
        """
        outputs, inputs = weight.shape
        if bits == 32 or inputs % BLOCK:
            return self._op("MatMul", x, self._constant(name, np.ascontiguousarray(weight.T)))
        packed, scales = _quantised(weight, bits)
        names = self._constant(name, packed), self._constant(name + "/scales", scales)
        how = {"K": inputs, "N": outputs, "bits": bits, "block_size": BLOCK, "accuracy_level": 4}
        return self._op("MatMulNBits", x, *names, domain=_CONTRIB, **how)

    def _op(self, kind: str, *inputs: str, **attributes: Any) -> str:
        """Append an ONNX operator to the graph, and return the name of its output."""
        output = f"t{len(self._nodes)}"
        self._nodes.append(helper.make_node(kind, inputs, [output], **attributes))
        return output

    def _weight(self, name: str) -> str:
        return self._constant(name, self._checkpoint.read(name))

    def _constant(self, name: str, array: Array) -> str:
        self._weights[name] = array
        return name


def _quantised(weight: Array, bits: int) -> tuple[Array, Array]:
    """Quantise a weight matrix block by block, and return the packed integers and the scales.

    Each weight is rounded to the nearest level. A block's scale is chosen so that its weight of
    largest magnitude maps to the lowest level.
    """
    half = 1 << (bits - 1)
    blocks = weight.reshape(len(weight), -1, BLOCK)
    scales = np.take_along_axis(blocks, np.abs(blocks).argmax(-1)[..., None], -1) / -half
    steps = np.round(blocks / np.where(scales == 0, 1, scales)) + half
    packed: Array = steps.clip(0, 2 * half - 1).astype(np.uint8)
    if bits == 4:
        packed = packed[..., ::2] | packed[..., 1::2] << 4
    return packed, scales.reshape(-1).astype(np.float32)


def rotary_frequencies(config: DecoderConfig) -> Array:
    """Return the rotary position embedding (RoPE) frequencies, in radians per token.

    There is one frequency for each pair of dimensions of an attention head.

    Raises:
        InputError: "bad-model" if the model's RoPE scaling is unsupported or incomplete.
    """
    rope = config.rope_parameters or config.rope_scaling or {}
    base = rope.get("rope_theta", config.rope_theta)
    size = config.head_size
    plain: Array = base ** -(np.arange(0, size, 2) / size)
    kind = rope.get("rope_type", rope.get("type", "default"))
    try:
        if kind == "default":
            return plain
        if kind == "linear":
            return plain / float(rope["factor"])
        if kind == "llama3":  # Scale low frequencies, keep high ones, and interpolate between them.
            turns = plain * rope["original_max_position_embeddings"] / (2 * math.pi)
            low = rope["low_freq_factor"]
            high = rope["high_freq_factor"]
            kept = np.clip((turns - low) / (high - low), 0, 1)
            return np.asarray(plain * (kept + (1 - kept) / rope["factor"]))
    except KeyError as error:
        raise InputError("bad-model", f"the rotary scaling {kind!r} lacks {error}") from None
    raise InputError(
        "bad-model", f"the rotary scaling {kind!r} is not supported; linear and llama3 are"
    )
