"""Read a language model's `config.json`, and derive the tensors that the model consists of.

Keys and their defaults are those of transformers 5. Each key that changes the arithmetic is either
a field of `DecoderConfig` or refused by name.
"""

from pathlib import Path
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

from meshd.apps.serving.models.folder import bad_model, convert, read_json
from meshd.apps.serving.models.rotary import Rotary

Size: TypeAlias = Annotated[int, Meta(ge=1, le=1 << 31)]
Shapes: TypeAlias = dict[str, tuple[int, ...]]
"""The shape of each tensor, by its name without the prefix "model." or "transformer."."""

ARCHITECTURES: dict[str, dict[str, Any]] = {
    "gpt2": {
        "activation_function": "gelu_new",
        "layer_norm_epsilon": 1e-5,
        "n_embd": 768,
        "n_head": 12,
        "n_layer": 12,
        "n_positions": 1_024,
        "tie_word_embeddings": True,
    },
    "llama": {"max_position_embeddings": 2_048},
    "mistral": {"max_position_embeddings": 131_072, "sliding_window": 4_096},
    "qwen2": {"max_position_embeddings": 32_768, "sliding_window": 4_096},
    "qwen3": {"max_position_embeddings": 32_768, "sliding_window": 4_096},
}
"""Each `model_type` that meshd can serve, with the defaults that are particular to it."""

ACTIVATIONS = {
    "gelu": "Gelu",
    "gelu_fast": "FastGelu",
    "gelu_new": "FastGelu",
    "gelu_pytorch_tanh": "FastGelu",
    "relu": "Relu",
    "silu": "Sigmoid",
    "swish": "Sigmoid",
}
"""The ONNX operator for each activation function. SiLU is a value times its sigmoid."""

HEAD = "lm_head.weight"
"""Name of the output head, which turns the last hidden state into logits."""

_CLASSES = ("ForCausalLM", "LMHeadModel", "DoubleHeadsModel")
"""The endings of the names in `architectures` that denote a model that generates text."""

_GPT2_NAMES = {
    "n_layer": "num_hidden_layers",
    "n_head": "num_attention_heads",
    "n_embd": "hidden_size",
    "n_inner": "intermediate_size",
    "n_positions": "max_position_embeddings",
    "layer_norm_epsilon": "rms_norm_eps",
    "activation_function": "hidden_act",
}
"""Mapping from GPT-2's configuration keys to the equivalent Llama keys."""

_REFUSED = {
    "quantization_config": "its weights are quantised; serve the unquantised model with --bits",
    "quantization": "its weights are quantised; serve the unquantised model with --bits",
    "compression_config": "its weights are compressed; serve the uncompressed model with --bits",
    "add_cross_attention": "it is the decoder of an encoder-decoder model",
    "is_encoder_decoder": "it is an encoder-decoder model",
    "per_layer_config": "its layers differ from each other",
    "transformers_weights": "name the weights model.safetensors, and remove the key",
}
"""The keys of `config.json` with which a model cannot be served, each with the reason."""


class DecoderConfig(msgspec.Struct, frozen=True):
    """The fields of a language model's `config.json` that meshd uses, under their Llama names.

    If `vocab_size` or `intermediate_size` is None, `Checkpoint` takes it from the weights.
    """

    model_type: str
    max_position_embeddings: Size
    num_hidden_layers: Annotated[int, Meta(ge=1, le=4_096)] = 32
    num_attention_heads: Size = 32
    hidden_size: Size = 4_096
    vocab_size: Size | None = None
    intermediate_size: Size | None = None
    num_key_value_heads: Size | None = None
    head_dim: Size | None = None
    rms_norm_eps: Annotated[float, Meta(ge=0, le=1)] = 1e-6
    hidden_act: str = "silu"
    tie_word_embeddings: bool | None = False
    attention_bias: bool = False
    mlp_bias: bool = False
    rope_parameters: Rotary = Rotary()
    sliding_window: Size | None = None
    use_sliding_window: bool = False
    max_window_layers: int = 28
    layer_types: list[Literal["full_attention", "sliding_attention"]] | None = None
    scale_attn_weights: bool = True
    scale_attn_by_inverse_layer_idx: bool = False

    @property
    def is_gpt2(self) -> bool:
        return self.model_type == "gpt2"

    @property
    def embedding(self) -> str:
        """Name of the tensor with the token embedding."""
        return "wte.weight" if self.is_gpt2 else "embed_tokens.weight"

    @property
    def cache_heads(self) -> int:
        """Number of key/value heads, which is less than the query heads in grouped-query
        attention.
        """
        return self.num_key_value_heads or self.num_attention_heads

    @property
    def head_size(self) -> int:
        """Dimension of one attention head."""
        usual = 128 if self.model_type == "qwen3" else self.hidden_size // self.num_attention_heads
        return self.head_dim or usual

    @property
    def context_max(self) -> int:
        """The longest context that can be served, in tokens.

        Sliding-window attention is not implemented. The context is limited to the window instead,
        because within the window it equals full attention.
        """
        window = self.sliding_window
        if self.model_type in ("qwen2", "qwen3"):
            slides = self.max_window_layers < self.num_hidden_layers
            if self.layer_types is not None:
                slides = "sliding_attention" in self.layer_types
            window = window if self.use_sliding_window and slides else None
        return min(self.max_position_embeddings, window or self.max_position_embeddings)

    def attention_scale(self, layer: int) -> float:
        """Return the factor by which a layer multiplies the products of queries and keys."""
        scale: float = self.head_size**-0.5 if self.scale_attn_weights or not self.is_gpt2 else 1.0
        is_divided = self.is_gpt2 and self.scale_attn_by_inverse_layer_idx
        return scale / (layer + 1) if is_divided else scale

    def embedding_shapes(self) -> Shapes:
        """Return the tensors that only the first stage has."""
        shapes: Shapes = {self.embedding: (self.vocab_size or 1, self.hidden_size)}
        if self.is_gpt2:
            shapes["wpe.weight"] = self.max_position_embeddings, self.hidden_size
        return shapes

    def head_shapes(self) -> Shapes:
        """Return the tensors that only the last stage has."""
        norm = ("ln_f.weight", "ln_f.bias") if self.is_gpt2 else ("norm.weight",)
        shapes: Shapes = dict.fromkeys(norm, (self.hidden_size,))
        return shapes | {HEAD: (self.vocab_size or 1, self.hidden_size)}

    def layer_shapes(self, layer: int) -> Shapes:
        """Return the tensors of one layer. Matrices have the shape (outputs, inputs)."""
        width = self.hidden_size
        inner = self.intermediate_size or (4 * width if self.is_gpt2 else 1)
        weights: Shapes
        if self.is_gpt2:
            weights = {"ln_1": (width,), "attn.c_attn": (3 * width, width), "ln_2": (width,)}
            weights |= {"attn.c_proj": (width, width), "mlp.c_fc": (inner, width)}
            weights["mlp.c_proj"] = width, inner
        else:
            queries = self.num_attention_heads * self.head_size
            keys = self.cache_heads * self.head_size
            weights = {"input_layernorm": (width,), "post_attention_layernorm": (width,)}
            weights |= {"self_attn.q_proj": (queries, width), "self_attn.o_proj": (width, queries)}
            weights |= {"self_attn.k_proj": (keys, width), "self_attn.v_proj": (keys, width)}
            weights |= {"mlp.gate_proj": (inner, width), "mlp.up_proj": (inner, width)}
            weights["mlp.down_proj"] = width, inner
        if self.model_type == "qwen3":
            weights |= dict.fromkeys(("self_attn.q_norm", "self_attn.k_norm"), (self.head_size,))
        at = f"h.{layer}." if self.is_gpt2 else f"layers.{layer}."
        biases = {f"{at}{name}.bias": weights[name][:1] for name in weights if self._has_bias(name)}
        return {f"{at}{name}.weight": shape for name, shape in weights.items()} | biases

    def shapes(self) -> Shapes:
        """Return all tensors of the model, including a head that is tied to the embedding."""
        shapes = self.embedding_shapes()
        for layer in range(self.num_hidden_layers):
            shapes |= self.layer_shapes(layer)
        return shapes | self.head_shapes()

    def _has_bias(self, module: str) -> bool:
        if self.is_gpt2 or not module.endswith("_proj"):
            return self.is_gpt2
        if module.startswith("mlp."):
            return self.mlp_bias and self.model_type == "llama"
        if self.model_type == "qwen2":
            return module != "self_attn.o_proj"
        return self.attention_bias and self.model_type != "mistral"


def read_config(folder: Path) -> DecoderConfig:
    """Read `config.json`, and raise `InputError` "bad-model" unless meshd supports the model."""
    path = folder / "config.json"
    if (folder / "adapter_config.json").exists():
        hint = "merge it into its base model with PEFT's merge_and_unload, and serve that"
        raise bad_model(f"{folder} holds an adapter (adapter_config.json); {hint}")
    if not path.exists():
        raise bad_model(f"{folder} has no config.json; name a model's folder, or an .onnx file")
    fields = read_json(path)
    kind = fields.get("model_type")
    if not isinstance(kind, str) or kind not in ARCHITECTURES:
        message = f"this model is of type {kind!r}; the supported types are"
        raise bad_model(f"{message}: {', '.join(ARCHITECTURES)}")
    _refuse_unsupported(fields, path)
    if kind == "gpt2":
        fields = _with_llama_names(ARCHITECTURES[kind]) | _with_llama_names(fields)
        fields |= {"num_key_value_heads": None, "head_dim": None, "rope_parameters": {}}
    else:
        fields = ARCHITECTURES[kind] | fields
        fields["rope_parameters"] = _rope_parameters(fields, path)
    config = convert(fields, DecoderConfig, path)
    if config.hidden_act not in ACTIVATIONS:
        message = f"{path}: the activation {config.hidden_act!r} is not supported"
        raise bad_model(f"{message}; these are: {', '.join(ACTIVATIONS)}")
    if config.num_attention_heads % config.cache_heads:
        raise bad_model(f"{path}: num_attention_heads is not a multiple of num_key_value_heads")
    multiple = 8 if config.is_gpt2 else 16  # GroupQueryAttention requires this.
    if not config.head_size or config.head_size % multiple:
        message = f"{path}: an attention head has {config.head_size} dimensions (head_dim)"
        raise bad_model(f"{message}; onnxruntime needs a multiple of {multiple}")
    return config


def _refuse_unsupported(fields: dict[str, Any], path: Path) -> None:
    for key, reason in _REFUSED.items():
        if fields.get(key):
            raise bad_model(f"{path} has {key}, which is not supported: {reason}")
    for key in ("dtype", "torch_dtype"):
        if str(fields.get(key)).startswith(("float8", "float4", "int", "uint")):
            raise bad_model(f"{path} has the {key} {fields[key]}: {_REFUSED['quantization']}")
    if not fields.get("is_causal", True):
        raise bad_model(f"{path} turns is_causal off, so the model does not generate text")
    classes = convert(fields.get("architectures") or [], list[str], path)
    known = {f"{kind}{ending}".lower() for kind in ARCHITECTURES for ending in _CLASSES}
    if classes and not any(name.lower() in known for name in classes):
        message = f"{path}: its architectures are {', '.join(classes)}"
        raise bad_model(f"{message}; chat needs a causal language model, such as LlamaForCausalLM")


def _with_llama_names(fields: dict[str, Any]) -> dict[str, Any]:
    """Rename GPT-2's keys. As in transformers, four of the Llama names are accepted as well."""
    ignored = ("intermediate_size", "rms_norm_eps", "hidden_act")
    renamed = {_GPT2_NAMES[name]: value for name, value in fields.items() if name in _GPT2_NAMES}
    return renamed | {name: value for name, value in fields.items() if name not in ignored}


def _rope_parameters(fields: dict[str, Any], path: Path) -> dict[str, Any]:
    """Collect the settings of the rotary embedding from the keys of transformers 4 and 5."""
    given = fields.get("rope_scaling") or fields.get("rope_parameters") or {}
    rope = {"original_max_position_embeddings": fields["max_position_embeddings"]}
    rope |= {key: fields[key] for key in ("rope_theta", "partial_rotary_factor") if key in fields}
    rope |= convert(given, dict[str, Any], path)
    if "original_max_position_embeddings" in fields:
        rope["original_max_position_embeddings"] = fields["original_max_position_embeddings"]
    if any(isinstance(value, dict) for value in rope.values()):
        raise bad_model(f"{path}: rope_parameters for each type of layer are not supported")
    rope.setdefault("rope_type", rope.get("type", "default"))
    return {key: value for key, value in rope.items() if value is not None}
