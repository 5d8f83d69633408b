"""Finds llama.cpp's server, and writes a Llama with random weights for it."""

import shutil
import string
from itertools import product
from pathlib import Path

import gguf
import numpy as np

PROGRAM = shutil.which("llama-server")
"""Path of the server, or None if it is not installed."""

MISSING = "llama-server is not on the PATH (conda-forge has it in the package llama.cpp)"

HEAD_WIDTH = 64
"""Width of each attention head."""


def installation() -> Path:
    """Return the folder with the server and its libraries, which a node must share."""
    assert PROGRAM is not None
    return Path(PROGRAM).resolve().parents[1]


def llama_command(model: Path | str, port: int | str, slots: int = 1) -> list[str]:
    """Return the command of a server with one thread, which uses no network but its port."""
    options = f"--port {port} --parallel {slots} --threads 1 --cache-ram 0 --offline"
    return [str(PROGRAM), "--model", str(model), *options.split()]


def write_llama(path: Path, width: int = 128, layers: int = 2) -> None:
    """Write a model as GGUF. At temperature 0 it says only words, and never ends its answer."""
    kinds = gguf.TokenType
    silent = {"<unk>": kinds.UNKNOWN, "<s>": kinds.CONTROL, "</s>": kinds.CONTROL}
    silent |= {f"<0x{byte:02X}>": kinds.BYTE for byte in range(256)}
    words = [f"▁{first}{second}" for first, second in product(string.ascii_lowercase, "aeioué")]
    tokens = silent | dict.fromkeys(words, kinds.NORMAL)

    writer = gguf.GGUFWriter(path, "llama")
    writer.add_context_length(256)
    writer.add_embedding_length(width)
    writer.add_feed_forward_length(3 * width)
    writer.add_block_count(layers)
    writer.add_head_count(width // HEAD_WIDTH)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_tokenizer_model("llama")
    writer.add_token_list(list(tokens))
    writer.add_token_types(list(tokens.values()))
    writer.add_chat_template("{% for each in messages %}{{ each.content }}{% endfor %}")

    random = np.random.default_rng(0)

    def matrix(rows: int, columns: int) -> np.ndarray:
        return (random.standard_normal((rows, columns)) / columns**0.5).astype(np.float32)

    norm = np.ones(width, np.float32)
    layer = {f"attn_{name}": matrix(width, width) for name in ("q", "k", "v", "output")}
    layer |= {f"ffn_{name}": matrix(3 * width, width) for name in ("gate", "up")}
    layer |= {"ffn_down": matrix(width, 3 * width), "attn_norm": norm, "ffn_norm": norm}
    output = matrix(len(tokens), width)
    output[: len(silent)] = 0
    tensors = {"token_embd": matrix(len(tokens), width), "output_norm": norm, "output": output}
    tensors |= {f"blk.{n}.{name}": each for n in range(layers) for name, each in layer.items()}
    for name, tensor in tensors.items():
        writer.add_tensor(f"{name}.weight", tensor)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
