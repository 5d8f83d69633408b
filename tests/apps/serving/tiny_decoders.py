"""Tiny language models with random weights in Hugging Face format, and their expected outputs.

`reference_logits` implements the published equations in NumPy, on whole sequences and without a KV
cache.
"""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file, save_file

from meshd.apps.serving.model_calls import RunStep
from meshd.apps.serving.models.package import package_decoder
from meshd.apps.serving.worker import decoder_stage
from meshd.host.jobfiles.onnx_weights import WEIGHTS_FILE
from meshd.host.workers.child.onnx import load_session
from protocols.serve import Sampling

WORDS = ["<end>", "<unk>", "User:", "Assistant:", *(f"w{number}" for number in range(92))]
"""The vocabulary: four special tokens followed by 92 ordinary words."""

WIDTH = 64
"""Hidden size of the models."""

HEADS = 4
"""Number of attention heads."""

HEAD = 16
"""Dimension of one attention head."""

LAYERS = 3
"""Number of transformer layers."""

LLAMA3_ROPE = {
    "rope_type": "llama3",
    "factor": 8.0,
    "low_freq_factor": 1.0,
    "high_freq_factor": 4.0,
    "original_max_position_embeddings": 64,
}
"""A `rope_scaling` configuration of the Llama 3 type."""

LLAMA_8B = {"model_type": "llama", "vocab_size": 128_256, "hidden_size": 4_096}
LLAMA_8B |= {"intermediate_size": 14_336, "num_key_value_heads": 8}
"""The configuration of Llama 3.1 8B, as far as it decides the shapes."""

LLAMA_3B = LLAMA_8B | {"hidden_size": 3_072, "intermediate_size": 8_192, "num_hidden_layers": 28}
LLAMA_3B |= {"num_attention_heads": 24}
"""The shapes of Llama 3.2 3B."""

QWEN_7B = {"model_type": "qwen2", "vocab_size": 152_064, "hidden_size": 3_584}
QWEN_7B |= {"intermediate_size": 18_944, "num_hidden_layers": 28, "num_attention_heads": 28}
QWEN_7B |= {"num_key_value_heads": 4}
"""The shapes of Qwen2.5 7B."""


def write_decoder(folder: Path, kind: str = "llama", spread: float = 0.15, **more: Any) -> Path:
    """Write a tiny model of the given architecture into a new folder, and return the folder.

    The model has no end-of-sequence token, so it never stops by itself. `spread` is the standard
    deviation of the weights; at the default, the model amplifies any numerical error.
    """
    folder.mkdir(parents=True)
    config: dict[str, Any] = {"model_type": kind}
    if kind == "gpt2":
        config |= {"n_layer": LAYERS, "n_head": HEADS, "n_embd": WIDTH, "n_positions": 512}
        config |= {"activation_function": "gelu_new"}
    else:
        config |= {"num_hidden_layers": LAYERS, "num_attention_heads": HEADS, "hidden_size": WIDTH}
        config |= {"num_key_value_heads": 2, "max_position_embeddings": 512, "rope_theta": 1e4}
        config |= {"head_dim": HEAD, "rms_norm_eps": 1e-5}
    (folder / "config.json").write_text(json.dumps(config | more))
    rng = np.random.default_rng(1)
    weights = {
        name: (rng.normal(len(shape) == 1 and "bias" not in name, spread, shape)).astype("f")
        for name, shape in _shapes(kind).items()
    }
    save_file(weights, folder / "model.safetensors")
    return write_tokenizer(folder, None, {})


def write_tokenizer(folder: Path, is_byte_level: bool | None, files: dict[str, Any]) -> Path:
    """Write a tokenizer and further files into a folder, and return the folder.

    Args:
        folder: The model's folder, which is created if necessary.
        is_byte_level: True for BPE as in GPT-2, False for BPE as in Llama 2, or None for `WORDS`.
        files: The text of each file by its name, or the keys of a JSON file by its stem. The keys
            of "tokenizer" are added to the tokenizer.
    """
    model = {
        "type": "WordLevel",
        "vocab": {w: n for n, w in enumerate(WORDS)},
        "unk_token": "<unk>",
    }
    tokenizer = {"version": "1.0", "model": model, "pre_tokenizer": {"type": "WhitespaceSplit"}}
    tokenizer |= {} if is_byte_level is None else _bpe(is_byte_level)
    for name, content in (files | {"tokenizer": tokenizer | files.get("tokenizer", {})}).items():
        path = folder / (name if isinstance(content, str) else f"{name}.json")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
    return folder


def _bpe(is_byte_level: bool) -> dict[str, Any]:
    """Return the parts of a small BPE tokenizer that puts the token `<s>` before a text."""
    specials = ["<unk>", "<s>", "</s>", "<|endoftext|>"]
    space = "Ġ" if is_byte_level else "▁"
    merges = [("t", "h"), ("th", "e"), (space, "the"), (space, space), ("1", "2"), ("a", "t")]
    letters = [chr(code) for code in (*range(33, 127), *range(161, 173), *range(174, 324))]
    parts: dict[str, Any]
    if is_byte_level:
        byte_level = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": True}
        parts = {"pre_tokenizer": byte_level, "decoder": byte_level}
    else:
        letters = [*(f"<0x{byte:02X}>" for byte in range(256)), space, *letters[:94]]
        steps = [{"type": "Prepend", "prepend": space}]
        steps += [{"type": "Replace", "pattern": {"String": " "}, "content": space}]
        parts = {"normalizer": {"type": "Sequence", "normalizers": steps}, "pre_tokenizer": None}
        parts["decoder"] = {"type": "ByteFallback"}
    vocab = {text: n for n, text in enumerate([*specials, *letters, *map("".join, merges)])}
    model = {"type": "BPE", "vocab": vocab, "merges": merges, "byte_fallback": not is_byte_level}
    flags = dict.fromkeys(("single_word", "lstrip", "rstrip", "normalized"), False)
    added = [{"id": n, "content": t, "special": True, **flags} for n, t in enumerate(specials)]
    first, second = ({"Sequence": {"id": name, "type_id": 0}} for name in "AB")
    single = [{"SpecialToken": {"id": "<s>", "type_id": 0}}, first]
    processor = {"type": "TemplateProcessing", "single": single, "pair": [*single, second]}
    processor["special_tokens"] = {"<s>": {"id": "<s>", "ids": [1], "tokens": ["<s>"]}}
    return parts | {"model": model, "added_tokens": added, "post_processor": processor}


def served_logits(folder: Path, scratch: Path, tokens: list[int], bits: int) -> np.ndarray:
    """Package a model in two stages, and return the logits that these give after `tokens`."""
    package = package_decoder(folder, scratch, stages=2, bits=bits, context=len(tokens))
    data = np.array(tokens).tobytes()
    seen = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(decoder_stage, "sample_token", lambda logits, *_: seen.append(logits) or 0)
        for graph, weights in package.fields["parts"]:
            (scratch / WEIGHTS_FILE).write_bytes(bytes(package.blobs.blobs[weights]))
            session = load_session(bytes(package.blobs.blobs[graph]), weights=scratch)
            step = RunStep(1, 0, len(tokens), data, Sampling(0, 0.0), None)
            data = decoder_stage.DecoderStage(session, len(tokens)).step(step).data
            del session  # It maps the file that the next stage overwrites.
    return seen[-1]


def _shapes(kind: str) -> dict[str, tuple[int, ...]]:
    w = WIDTH
    table = (len(WORDS), WIDTH)
    if kind == "gpt2":
        layer = {"ln_1": (w,), "ln_2": (w,), "attn.c_attn": (w, 3 * w), "attn.c_proj": (w, w)}
        layer |= {"mlp.c_fc": (w, 2 * w), "mlp.c_proj": (2 * w, w)}
        parts = {f"h.{n}.{name}": shape for n in range(LAYERS) for name, shape in layer.items()}
        parts["ln_f"] = (w,)
        biases = {f"{name}.bias": shape[-1:] for name, shape in parts.items()}
        return {
            f"{n}.weight": s for n, s in (parts | {"wte": table, "wpe": (512, w)}).items()
        } | biases
    layer = {"input_layernorm": (w,), "post_attention_layernorm": (w,), "mlp.down_proj": (w, 2 * w)}
    layer |= {"mlp.gate_proj": (2 * w, w), "mlp.up_proj": (2 * w, w)}
    sizes = {"q": w, "k": 2 * HEAD, "v": 2 * HEAD, "o": w}
    layer |= {f"self_attn.{name}_proj": (size, w) for name, size in sizes.items()}
    if kind == "qwen3":
        layer |= {"self_attn.q_norm": (HEAD,), "self_attn.k_norm": (HEAD,)}
    ends = {"model.embed_tokens.weight": table, "model.norm.weight": (w,), "lm_head.weight": table}
    each = {f"{name}.weight": shape for name, shape in layer.items()}
    if kind == "qwen2":
        each |= {f"self_attn.{name}_proj.bias": (sizes[name],) for name in "qkv"}
    return ends | {f"model.layers.{n}.{k}": s for n in range(LAYERS) for k, s in each.items()}


def reference_logits(folder: Path, tokens: list[int]) -> np.ndarray:
    """Return the logits that the model in `folder` should produce after the last token."""
    config = json.loads((folder / "config.json").read_text())
    w = {k: v.astype("d") for k, v in load_file(folder / "model.safetensors").items()}
    return (_gpt2 if config["model_type"] == "gpt2" else _llama)(w, config, tokens)[-1]


def _attention(q: np.ndarray, k: np.ndarray, v: np.ndarray) -> np.ndarray:
    """Compute causal attention. Each input has the shape (tokens, heads, head size)."""
    k, v = (np.repeat(each, HEADS // each.shape[1], axis=1) for each in (k, v))
    scores = np.einsum("qhd,khd->hqk", q, k) / np.sqrt(HEAD)
    shares = np.tril(np.exp(scores - scores.max(-1, keepdims=True)))
    return np.einsum("hqk,khd->qhd", shares / shares.sum(-1, keepdims=True), v).reshape(len(q), -1)


def _gpt2(w: dict[str, np.ndarray], config: dict[str, Any], tokens: list[int]) -> np.ndarray:
    def norm(x: np.ndarray, at: str) -> np.ndarray:
        x = (x - x.mean(-1, keepdims=True)) / np.sqrt(x.var(-1, keepdims=True) + 1e-5)
        return x * w[f"{at}.weight"] + w[f"{at}.bias"]

    def linear(x: np.ndarray, at: str) -> np.ndarray:
        return x @ w[f"{at}.weight"] + w[f"{at}.bias"]

    x = w["wte.weight"][tokens] + w["wpe.weight"][: len(tokens)]
    for h in (f"h.{n}" for n in range(LAYERS)):
        qkv = linear(norm(x, f"{h}.ln_1"), f"{h}.attn.c_attn").reshape(len(x), 3, HEADS, HEAD)
        x = x + linear(_attention(*qkv.swapaxes(0, 1)), f"{h}.attn.c_proj")
        y = linear(norm(x, f"{h}.ln_2"), f"{h}.mlp.c_fc")
        y = y / 2 * (1 + np.tanh(np.sqrt(2 / np.pi) * (y + 0.044715 * y**3)))
        x = x + linear(y, f"{h}.mlp.c_proj")
    return norm(x, "ln_f") @ w["wte.weight"].T


def _frequency(pair: int, rope: dict[str, Any] | None) -> float:
    plain = 1e4 ** (-2 * pair / HEAD)
    if rope is None:
        return plain
    wavelength = 2 * np.pi / plain
    old = rope["original_max_position_embeddings"]
    if wavelength < old / rope["high_freq_factor"]:
        return plain
    if wavelength > old / rope["low_freq_factor"]:
        return plain / rope["factor"]
    smooth = (old / wavelength - 1) / (rope["high_freq_factor"] - 1)
    return (1 - smooth) * plain / rope["factor"] + smooth * plain


def _llama(w: dict[str, np.ndarray], config: dict[str, Any], tokens: list[int]) -> np.ndarray:
    def norm(x: np.ndarray, at: str) -> np.ndarray:
        if f"{at}.weight" not in w:
            return x
        return x / np.sqrt((x**2).mean(-1, keepdims=True) + 1e-5) * w[f"{at}.weight"]

    def linear(x: np.ndarray, at: str) -> np.ndarray:
        return x @ w[f"{at}_proj.weight"].T + w.get(f"{at}_proj.bias", 0)

    def turned(x: np.ndarray) -> np.ndarray:
        pairs = (x[..., : HEAD // 2] + 1j * x[..., HEAD // 2 :]) * turns[:, None]
        return np.concatenate([pairs.real, pairs.imag], -1)

    frequencies = [_frequency(pair, config.get("rope_scaling")) for pair in range(HEAD // 2)]
    turns = np.exp(1j * np.outer(range(len(tokens)), frequencies))
    x = w["model.embed_tokens.weight"][tokens]
    for at in (f"model.layers.{n}" for n in range(LAYERS)):
        y = norm(x, f"{at}.input_layernorm")
        q, k, v = (linear(y, f"{at}.self_attn.{n}").reshape(len(x), -1, HEAD) for n in "qkv")
        q, k = turned(norm(q, f"{at}.self_attn.q_norm")), turned(norm(k, f"{at}.self_attn.k_norm"))
        x = x + linear(_attention(q, k, v), f"{at}.self_attn.o")
        y = norm(x, f"{at}.post_attention_layernorm")
        gate = linear(y, f"{at}.mlp.gate")
        x = x + linear(gate / (1 + np.exp(-gate)) * linear(y, f"{at}.mlp.up"), f"{at}.mlp.down")
    return norm(x, "model.norm") @ w["lm_head.weight"].T
