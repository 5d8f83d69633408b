"""Build a range of a language model's layers as one ONNX model: a stage for pipeline parallelism.

The first stage takes token ids (`ids`), and later stages take hidden states (`hidden`). Every stage
also takes the index of the last token (`last`) and the sequence length (`total`). The last stage
outputs the `logits` of the last token, and the others output hidden states (`next`). The KV cache
inputs `past.*` and outputs `present.*` are bound to the same buffers at run time, so the cache is
updated in place.

The matrices are written piece by piece to a separate file of external data, so a stage is never
whole in memory here. onnxruntime maps that file, and reads only the embeddings that it looks up.
"""

from collections.abc import Iterable
from typing import Any, BinaryIO

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from meshd.apps.serving.models.architecture import ACTIVATIONS, HEAD
from meshd.apps.serving.models.checkpoint import Checkpoint
from meshd.apps.serving.models.stage_plan import BLOCK, matrix_bits, table_bits
from meshd.host.jobfiles.onnx_weights import WEIGHTS_FILE
from meshd.host.workers.child.arrays import Array

_CONTRIB = "com.microsoft"
"""ONNX domain of onnxruntime's contrib operators, such as GroupQueryAttention."""


class StageGraph:
    """Builder for the ONNX graph of one stage of a language model. Use each instance once.

    Args:
        checkpoint: The model's configuration and weights.
        bits: Precision of the weights: 32 for floats, or 8 or 4 for block-wise quantisation.
        context: Maximum sequence length in tokens.
        data: The empty file to write the matrices to. The graph expects it as `WEIGHTS_FILE`.
    """

    def __init__(self, checkpoint: Checkpoint, bits: int, context: int, data: BinaryIO) -> None:
        self._checkpoint = checkpoint
        self._config = checkpoint.config
        self._bits = bits
        self._context = context
        self._data = data
        self._is_gpt2 = checkpoint.config.is_gpt2
        self._nodes: list[Any] = []
        self._weights: dict[str, TensorProto] = {}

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
            list(self._weights.values()),
        )
        opsets = [helper.make_opsetid("", 20), helper.make_opsetid(_CONTRIB, 1)]
        model = helper.make_model(graph, opset_imports=opsets, ir_version=10)
        return bytes(model.SerializeToString(deterministic=True))

    # --- embedding and output head ----------------------------------------------------------------

    def _embed(self) -> str:
        x = self._look_up(self._config.embedding, "ids")
        if self._is_gpt2:
            x = self._op("Add", x, self._look_up("wpe.weight", "positions"))
        return x

    def _look_up(self, table: str, indices: str) -> str:
        """Add a selection of rows from a table. Only the selected rows are dequantised."""
        rows, width = self._checkpoint.shape(table)
        if matrix_bits(width, table_bits(self._bits)) == 32:
            return self._op("Gather", self._floats(table), indices)
        levels, scales = self._quantise(table, 8, (rows, width // BLOCK, 1))
        x = self._op("Cast", self._op("Gather", levels, indices), to=TensorProto.FLOAT)
        x = self._op("Sub", x, self._constant("zero point", np.array(128, np.float32)))
        x = self._op("Mul", x, self._op("Gather", scales, indices))
        return self._op("Reshape", x, self._constant("by token", np.array([1, -1, width])))

    def _head(self, x: str) -> str:
        x = self._op("Gather", x, self._constant("final", np.array([-1])), axis=1)
        x = self._norm(x, "ln_f" if self._is_gpt2 else "norm")
        return self._product(x, HEAD, table_bits(self._bits))

    # --- layers -----------------------------------------------------------------------------------

    def _llama_layer(self, x: str, layer: int) -> str:
        at = f"layers.{layer}."
        y = self._norm(x, at + "input_layernorm")
        q, k, v = (self._linear(y, f"{at}self_attn.{name}_proj") for name in "qkv")
        if self._config.model_type == "qwen3":
            q = self._norm_heads(q, at + "self_attn.q_norm")
            k = self._norm_heads(k, at + "self_attn.k_norm")
        y = self._attend((q, k, v), layer, self._rotary())
        x = self._op("Add", x, self._linear(y, at + "self_attn.o_proj"))
        y = self._norm(x, at + "post_attention_layernorm")
        gate = self._activate(self._linear(y, at + "mlp.gate_proj"))
        y = self._op("Mul", gate, self._linear(y, at + "mlp.up_proj"))
        return self._op("Add", x, self._linear(y, at + "mlp.down_proj"))

    def _gpt2_layer(self, x: str, layer: int) -> str:
        at = f"h.{layer}."
        joined = self._linear(self._norm(x, at + "ln_1"), at + "attn.c_attn")
        parts = tuple(f"{joined}/{part}" for part in "qkv")
        self._nodes.append(helper.make_node("Split", [joined], parts, axis=-1, num_outputs=3))
        x = self._op("Add", x, self._linear(self._attend(parts, layer, ()), at + "attn.c_proj"))
        y = self._linear(self._norm(x, at + "ln_2"), at + "mlp.c_fc")
        return self._op("Add", x, self._linear(self._activate(y), at + "mlp.c_proj"))

    def _activate(self, x: str) -> str:
        kind = ACTIVATIONS[self._config.hidden_act]
        y = self._op(kind, x, domain=_CONTRIB if kind == "FastGelu" else None)
        return self._op("Mul", x, y) if kind == "Sigmoid" else y

    def _attend(self, qkv: tuple[str, ...], layer: int, rotary: tuple[str, ...]) -> str:
        made = self._op(
            "GroupQueryAttention",
            *(*qkv, f"past.{layer}.key", f"past.{layer}.value", "last", "total", *rotary),
            domain=_CONTRIB,
            num_heads=self._config.num_attention_heads,
            kv_num_heads=self._config.cache_heads,
            scale=self._config.attention_scale(layer),
            do_rotary=int(bool(rotary)),
        )
        self._nodes[-1].output.extend([f"present.{layer}.key", f"present.{layer}.value"])
        return made

    def _rotary(self) -> tuple[str, ...]:
        """Add the cosine and sine tables for rotary position embedding, and return their names."""
        if "cos" not in self._weights:
            cos, sin = self._config.rope_parameters.tables(self._context, self._config.head_size)
            self._constant("cos", cos)
            self._constant("sin", sin)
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
        made = self._product(x, name + ".weight", self._bits)
        has_bias = self._checkpoint.has(name + ".bias")
        return self._op("Add", made, self._weight(name + ".bias")) if has_bias else made

    def _product(self, x: str, name: str, bits: int) -> str:
        """Add a multiplication of `x` by a weight matrix, and return the name of the result."""
        outputs, inputs = self._checkpoint.shape(name)
        if matrix_bits(inputs, bits) == 32:
            return self._op("FusedMatMul", x, self._floats(name), domain=_CONTRIB, transB=1)
        names = self._quantise(name, bits, (outputs * inputs // BLOCK,))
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
        self._weights[name] = numpy_helper.from_array(array, name)
        return name

    # --- external data ----------------------------------------------------------------------------

    def _floats(self, name: str) -> str:
        """Store a matrix in full precision, and return its name."""
        shape = self._checkpoint.shape(name)
        return self._store(name, TensorProto.FLOAT, shape, self._checkpoint.pieces(name))

    def _quantise(self, name: str, bits: int, scales_shape: tuple[int, ...]) -> tuple[str, str]:
        """Store a matrix with block-wise quantisation; return the names of levels and scales."""
        rows, width = self._checkpoint.shape(name)
        scales: list[Array] = []

        def levels() -> Iterable[Array]:
            for piece in self._checkpoint.pieces(name):
                packed, piece_scales = _quantised(piece, bits)
                scales.append(piece_scales)
                yield packed

        self._store(name, TensorProto.UINT8, (rows, width // BLOCK, BLOCK * bits // 8), levels())
        return name, self._store(name + "/scales", TensorProto.FLOAT, scales_shape, scales)

    def _store(self, name: str, kind: int, shape: tuple[int, ...], pieces: Iterable[Array]) -> str:
        """Append a tensor to the file of external data, and declare it in the graph."""
        offset = self._data.tell()
        for piece in pieces:
            self._data.write(piece.data)
        tensor = TensorProto(name=name, data_type=kind, dims=shape)
        tensor.data_location = TensorProto.EXTERNAL
        place = {"location": WEIGHTS_FILE, "offset": offset, "length": self._data.tell() - offset}
        for key, value in place.items():
            tensor.external_data.add(key=key, value=str(value))
        self._weights[name] = tensor
        return name


def _quantised(weight: Array, bits: int) -> tuple[Array, Array]:
    """Quantise rows of a matrix block by block, and return the packed integers and the scales.

    Each weight is rounded to the nearest level. A block's scale is chosen so that its weight of
    largest magnitude maps to the lowest level.
    """
    half = 1 << (bits - 1)
    blocks = weight.reshape(-1, BLOCK)
    scales = np.take_along_axis(blocks, np.abs(blocks).argmax(-1)[:, None], -1) / -half
    steps = blocks / np.where(scales == 0, 1, scales)
    np.rint(steps, out=steps)
    steps += half
    packed: Array = steps.clip(0, 2 * half - 1, out=steps).astype(np.uint8)
    if bits == 4:
        packed = packed[:, ::2] | packed[:, 1::2] << 4
    return packed, scales
