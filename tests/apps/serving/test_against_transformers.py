"""meshd reads a model's folder as transformers does: it gets the same tokens and the same logits.

transformers and torch are installed into `build/transformers` on first use.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tiny_decoders import LLAMA3_ROPE, served_logits, write_tokenizer

from meshd.apps.serving.models.checkpoint import download
from meshd.apps.serving.models.vocabulary import read_vocabulary
from meshd.apps.serving.worker.chat_text import ChatText

pytestmark = [pytest.mark.long, pytest.mark.extended]

ROOT = Path(__file__).parents[3]
PACKAGES = ("torch==2.13.0", "transformers==5.27.1", "msgspec")
HUB_MODELS = ("HuggingFaceTB/SmolLM2-135M-Instruct", "distilbert/distilgpt2")
TOKENS = np.random.default_rng(2).integers(0, 96, 48).tolist()

LLAMA = {"hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 3, "vocab_size": 96}
LLAMA |= {"num_attention_heads": 4, "num_key_value_heads": 2, "model_type": "llama"}
GPT2 = {"model_type": "gpt2", "n_embd": 64, "n_head": 4, "n_layer": 3, "vocab_size": 96}
YARN = {"type": "yarn", "factor": 4.0, "original_max_position_embeddings": 512}

CONFIGS: dict[str, dict[str, Any]] = {
    "llama with defaults": LLAMA,
    "llama with an epsilon": LLAMA | {"rms_norm_eps": 1e-4, "rope_theta": 500_000},
    "llama tied": LLAMA | {"tie_word_embeddings": True},
    "llama with biases": LLAMA | {"attention_bias": True, "mlp_bias": True},
    "llama with wide heads": LLAMA | {"head_dim": 32, "pretraining_tp": 2},
    "llama with gelu": LLAMA | {"hidden_act": "gelu", "num_key_value_heads": None},
    "llama3 rope": LLAMA | {"rope_scaling": LLAMA3_ROPE},
    "linear rope": LLAMA | {"rope_scaling": {"type": "linear", "factor": 3.0}},
    "dynamic rope": LLAMA | {"rope_scaling": {"type": "dynamic", "factor": 3.0}},
    "rope of version 5": LLAMA | {"rope_parameters": {"rope_theta": 300.0}, "rope_theta": 9e5},
    "rope twice": LLAMA | {"rope_parameters": {"rope_theta": 300.0}, "rope_scaling": YARN},
    "yarn with a gain": LLAMA | {"rope_scaling": YARN | {"attention_factor": 0.8}},
    "yarn with mscale": LLAMA | {"rope_scaling": YARN | {"mscale": 2.0, "mscale_all_dim": 0.5}},
    "yarn uncut": LLAMA | {"rope_scaling": YARN | {"truncate": False, "beta_fast": 8.0}},
    "yarn from outside": LLAMA | {"rope_scaling": YARN, "original_max_position_embeddings": 64},
    "mistral": LLAMA | {"model_type": "mistral", "sliding_window": 48, "attention_bias": True},
    "qwen2": LLAMA | {"model_type": "qwen2", "sliding_window": 8, "rope_scaling": YARN},
    "qwen3": LLAMA | {"model_type": "qwen3", "tie_word_embeddings": True},
    "qwen3 with biases": LLAMA | {"model_type": "qwen3", "attention_bias": True, "head_dim": 16},
    "gpt2 with defaults": GPT2,
    "gpt2 unscaled": GPT2 | {"scale_attn_weights": False, "activation_function": "relu"},
    "gpt2 scaled by layer": GPT2 | {"scale_attn_by_inverse_layer_idx": True, "n_inner": 40},
    "gpt2 untied": GPT2 | {"tie_word_embeddings": False, "layer_norm_epsilon": 1e-3},
    "gpt2 reordered": GPT2 | {"reorder_and_upcast_attn": True, "activation_function": "gelu_fast"},
}
"""Tiny configurations, which together set every key that changes the arithmetic."""

STORAGE = (("float32", "1GB"), ("bfloat16", "40KB"), ("float16", "1GB"))
"""The types and shard sizes with which the weights are saved, in turn."""

TEMPLATE = """{{ bos_token }}{{ strftime_now("%Y") }} {{ documents is none }} {{ image_token }}
{% if tools is not none %}
  {{ tools | tojson }} {{ tools[0] | tojson(indent=1, sort_keys=true, ensure_ascii=true) }}
{% endif %}
{% for message in messages %}
  {% if message.role == "system" %}{% continue %}{% endif %}
  {% generation %}{% set leak = 1 %}<t>{{ message.content }}{% endgeneration %}{{ leak }}
  {{- eos_token }} {{ "name" in message }}
{% endfor %}
{% if add_generation_prompt and enable_thinking is not false %}<think>{% endif %}
"""
SPECIAL = {"content": "<t>", "special": True, "rstrip": True, "normalized": False}
NAMED = [{"name": "default", "template": TEMPLATE}, {"name": "tool_use", "template": "t{{tools}}"}]
CHAT = {"chat_template": TEMPLATE, "bos_token": "<s>", "eos_token": "</s>"}
LLAMA_CLASS = CHAT | {"tokenizer_class": "LlamaTokenizerFast"}
TRAINED = {
    "truncation": {"direction": "Right", "max_length": 4, "strategy": "LongestFirst", "stride": 0},
    "padding": {"strategy": {"Fixed": 99}, "direction": "Right", "pad_to_multiple_of": None}
    | {"pad_id": 0, "pad_type_id": 0, "pad_token": "<unk>"},
}

TOKENIZERS: dict[str, tuple[str, bool, dict[str, Any]]] = {
    "saved after training": ("llama", True, {"tokenizer_config": CHAT, "tokenizer": TRAINED}),
    "base": ("llama", False, {"tokenizer_config": {"bos_token": "<s>"}}),
    "llama class": ("llama", False, {"tokenizer_config": LLAMA_CLASS}),
    "llama legacy": ("llama", False, {"tokenizer_config": LLAMA_CLASS | {"legacy": True}}),
    "no space": ("llama", False, {"tokenizer_config": LLAMA_CLASS | {"add_prefix_space": False}}),
    "llama class with bytes": ("llama", True, {"tokenizer_config": LLAMA_CLASS}),
    "mistral": ("mistral", False, {"tokenizer_config": LLAMA_CLASS}),
    "qwen2": ("qwen2", True, {"tokenizer_config": LLAMA_CLASS}),
    "qwen3": ("qwen3", True, {"tokenizer_config": CHAT | {"chat_template": NAMED}}),
    "gpt2": ("gpt2", True, {"tokenizer_config": CHAT | {"add_prefix_space": True}}),
    "template file": (
        "llama",
        True,
        {"tokenizer_config": CHAT, "chat_template.jinja": "é {{ messages[-1].content }}\n"},
    ),
    "tool template file": (
        "llama",
        True,
        {"chat_template.jinja": TEMPLATE, "additional_chat_templates/tool_use.jinja": "{{tools}}"},
    ),
    "tokens in the settings": (
        "llama",
        True,
        {
            "tokenizer_config": CHAT
            | {"added_tokens_decoder": {"999": SPECIAL}, "image_token": "<i>"}
        },
    ),
    "tokens in the old files": (
        "llama",
        True,
        {
            "tokenizer_config": CHAT | {"additional_special_tokens": ["<t>"]},
            "special_tokens_map": {"eos_token": {"content": "<|endoftext|>"}},
            "added_tokens": {"<think>": 999},
        },
    ),
}
"""The `model_type` of each folder, whether its tokenizer is byte-level, and its other files."""

TEXTS = ["the cat", " the  12345 cats'LL\n\n sat ", "e\u0301 世界 🌍", "a</s>the <t> cat<s> a", ""]
MESSAGES = [
    {"role": "system", "content": "Be brief."},
    {"role": "user", "content": " the cat  12 <b>é", "name": None},
]
TOOLS = [{"type": "function", "function": {"name": "é<>&", "description": "the 'cat'"}}]
CHATS = [
    {"messages": MESSAGES, "tools": None, "variables": {}},
    {"messages": MESSAGES, "tools": TOOLS, "variables": {"enable_thinking": False}},
]


def oracle_python() -> Path:
    """Return the interpreter of the environment with transformers, which is built on first use."""
    folder = ROOT / "build" / "transformers"
    python = folder / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
    subprocess.run([python, "-m", "pip", "install", "--quiet", *PACKAGES], check=True)
    return python


@pytest.fixture(scope="module")
def oracle(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[Path, Any]]:
    """Write every folder, and return each with transformers' answer, by the name of the case."""
    root = tmp_path_factory.mktemp("folders")
    questions: dict[str, dict[str, Any]] = {}
    for number, (name, config) in enumerate(CONFIGS.items()):
        folder = root / f"model-{number}"
        folder.mkdir()
        (folder / "config.json").write_text(json.dumps(config))
        weights = STORAGE[number % len(STORAGE)]
        questions[f"logits {name}"] = {"folder": folder, "tokens": TOKENS, "weights": weights}
    folders = {name: download(name) for name in HUB_MODELS}
    for name, folder in folders.items():
        questions[f"logits {name}"] = {"folder": folder, "tokens": TOKENS}
    for name, (kind, is_byte_level, files) in TOKENIZERS.items():
        files = files | {"config": {"model_type": kind}}
        folders[name] = write_tokenizer(root / name, is_byte_level, files)
    for name, folder in folders.items():
        questions[f"prompts {name}"] = {"folder": folder, "texts": TEXTS, "chats": CHATS}
    (root / "questions").write_text(json.dumps(questions, default=str))
    script = Path(__file__).with_name("transformers_oracle.py")
    offline = {"HF_HUB_OFFLINE": "1", "HF_HUB_DISABLE_TELEMETRY": "1", "PYTHONPATH": str(ROOT)}
    command = [oracle_python(), script, root / "questions", root / "answers"]
    subprocess.run(command, env=os.environ | offline, check=True)
    answers = json.loads((root / "answers").read_text())
    return {name: (questions[name]["folder"], answer) for name, answer in answers.items()}


@pytest.mark.parametrize("name", [*CONFIGS, *HUB_MODELS])
def test_the_logits_are_those_of_transformers(name: str, oracle: dict, tmp_path: Path) -> None:
    folder, wanted = oracle[f"logits {name}"]
    if name in CONFIGS:
        write_tokenizer(folder, None, {})
    error = np.linalg.norm(served_logits(folder, tmp_path, TOKENS, bits=32) - wanted)
    assert error < 5e-5 * np.linalg.norm(wanted)


@pytest.mark.parametrize("name", [*TOKENIZERS, *HUB_MODELS])
def test_the_tokens_are_those_of_transformers(name: str, oracle: dict) -> None:
    folder, wanted = oracle[f"prompts {name}"]
    text = ChatText(read_vocabulary(folder)[0])
    replies = [text.encode_text(each) for each in TEXTS]
    replies += [text.encode(**chat) for chat in CHATS if not text.vocabulary.is_base]
    assert wanted["beside"] == wanted["tokens"]
    assert [list(reply.tokens) for reply in replies] == wanted["tokens"]
    assert [text.decode(tokens).text for tokens in wanted["tokens"]] == wanted["texts"]
