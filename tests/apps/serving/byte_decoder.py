"""A tiny language model with random weights whose tokens are bytes, and templates with tools.

The templates are written for these tests, and follow the call syntax of the families they name.
"""

import json
from pathlib import Path
from typing import Any

import numpy as np
from safetensors.numpy import load_file, save_file
from tiny_decoders import WIDTH, write_decoder

SPECIALS = ("<|end|>", "<|start|>", "[TOOL_CALLS]", "<think>")
"""The special tokens, which follow the 256 bytes. The first ends a turn."""

END = 256
"""The id of the token that ends a turn."""

_FRAME = (
    "{% if tools %}<|start|>system\n{{ tools | tojson }}NOTE<|end|>{% endif %}"
    "{% for m in messages %}<|start|>{{ m.role }}\n{{ m.content }}CALLS<|end|>{% endfor %}"
    "{% if add_generation_prompt %}<|start|>assistant{{ '\\n' }}"
    "{% if enable_thinking %}<think>{% endif %}{% endif %}"
)
"""A chat template with placeholders for its instructions and for the calls of a message."""


def _template(calls: str, note: str = "") -> str:
    body = "{% for c in m.tool_calls or [] %}{% set f = c.function %}" + calls + "{% endfor %}"
    return _FRAME.replace("CALLS", body).replace("NOTE", note)


TEMPLATES = {
    "qwen": _template("<tool_call>\n{{ f | tojson }}\n</tool_call>"),
    "llama": _template('{"name": "{{ f.name }}", "parameters": {{ f.arguments | tojson }}}'),
    "mistral": _template('[TOOL_CALLS][{{ (f | tojson)[:-1] }}, "id": "{{ c.id }}"}]'),
    "smollm": _template("", 'Answer with <tool_call>[{"name": "f"}]</tool_call>.'),
    "xml": _template("<function={{ f.name }}></function>"),
    "deaf": _template("").replace("in messages", "in messages if m.role != 'tool'"),
    "plain": "{% for m in messages if m.role != 'tool' %}{{ m.content }}{% endfor %}",
}
"""Chat templates by the family of models whose syntax they have. "plain" has no tools, and
"deaf" leaves out their results.
"""


def byte_tokenizer() -> dict[str, Any]:
    """Return the contents of a `tokenizer.json` in which each byte's id is its value."""
    visible = [*range(33, 127), *range(161, 173), *range(174, 256)]
    hidden = [byte for byte in range(256) if byte not in visible]
    vocabulary = {chr(b): b for b in visible} | {chr(256 + n): b for n, b in enumerate(hidden)}
    flags = dict.fromkeys(("single_word", "lstrip", "rstrip", "normalized"), False)
    level = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": True}
    return {
        "version": "1.0",
        "added_tokens": [
            {"id": END + n, "content": text, "special": True, **flags}
            for n, text in enumerate(SPECIALS)
        ],
        "pre_tokenizer": level,
        "decoder": level,
        "model": {"type": "BPE", "vocab": vocabulary, "merges": []},
    }


def write_byte_decoder(folder: Path) -> Path:
    """Write the model, with the template "qwen", into a new folder, and return the folder."""
    write_decoder(folder, eos_token_id=END, max_position_embeddings=2_048)
    weights = load_file(folder / "model.safetensors")
    rng = np.random.default_rng(2)
    for name in ("model.embed_tokens.weight", "lm_head.weight"):
        weights[name] = rng.normal(0, 0.15, (END + len(SPECIALS), WIDTH)).astype("f")
    save_file(weights, folder / "model.safetensors")
    (folder / "tokenizer.json").write_text(json.dumps(byte_tokenizer()))
    (folder / "tokenizer_config.json").write_text(json.dumps({"chat_template": TEMPLATES["qwen"]}))
    return folder
