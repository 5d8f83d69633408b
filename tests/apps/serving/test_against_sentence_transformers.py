"""meshd gets the same vectors from a model's folder as sentence-transformers does.

sentence-transformers and torch are installed into `build/sentence-transformers` on first use.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tiny_encoders import embed, modules, write_files

from meshd.apps.serving.model_calls import EncodeForEmbedding
from meshd.apps.serving.models.embedding import download_embedding_model
from meshd.apps.serving.models.hub_access import hub_access

pytestmark = [pytest.mark.long, pytest.mark.extended]

ENVIRONMENT = Path(__file__).parents[3] / "build/sentence-transformers"
PACKAGES = ("torch==2.13.0", "transformers==5.27.1", "sentence-transformers==6.3.0")
MODEL = "sentence-transformers/all-MiniLM-L6-v2"

TEXTS = [
    "A satellite passes over London.",
    "",
    "  Ünïcödé, 卫星 and 🛰️\r\n\tcontrols\x00 ",
    "[SEP] inside [MASK]",
    " ".join(f"orbit {number}" for number in range(100)),
    " ".join(f"laser {number}" for number in range(400)),
]
"""Texts to embed. The last two exceed the lengths in `tokenizer.json` and of the model."""

MODES = ["lasttoken", "cls", "max", "mean", "mean_sqrt_len_tokens", "weightedmean"]
FLAGS = ("weightedmean_tokens", "lasttoken", "max_tokens", "cls_token", "mean_sqrt_len_tokens")
PROMPTS = {"prompts": {"query": "query: ", "long": "Find this: "}, "default_prompt_name": "query"}
SETTINGS = "config_sentence_transformers.json"
CASED = {"tokenizer_config.json": {"do_lower_case": False, "tokenizer_class": "BertTokenizer"}}

CASES: dict[str, tuple[dict[str, Any], str | None]] = {
    "as published": ({}, None),
    "every mode": (modules("Pooling", pooling_mode=MODES), None),
    "flags": (modules("Pooling", "Normalize", **{f"pooling_mode_{f}": True for f in FLAGS}), None),
    "default prompt": ({SETTINGS: PROMPTS}, None),
    "prompt left out": (
        modules("Pooling", pooling_mode=MODES, include_prompt=False) | {SETTINGS: PROMPTS},
        "long",
    ),
    "fewer dimensions": ({SETTINGS: {"truncate_dim": 100}}, None),
    "length of the tokenizer": ({"sentence_bert_config.json": {}}, None),
    "cut on the left": ({"tokenizer_config.json": {"truncation_side": "left"}}, None),
    "cased": (CASED, None),
    "lowercased": (CASED | {"sentence_bert_config.json": {"do_lower_case": True}}, None),
}
"""The files that each case replaces in the published model, and the prompt that it asks for."""


def oracle(requests: list[tuple[str, list[str], str | None]]) -> list[Any]:
    """Return the vectors of sentence-transformers for each folder, texts and prompt name."""
    python = ENVIRONMENT / "bin/python"
    if not (ENVIRONMENT / "installed").exists():
        subprocess.run([sys.executable, "-m", "venv", "--clear", ENVIRONMENT], check=True)
        subprocess.run([python, "-m", "pip", "install", "-q", *PACKAGES], check=True)
        (ENVIRONMENT / "installed").touch()
    command = [python, "-P", Path(__file__).with_name("sentence_transformers_oracle.py")]
    quiet = os.environ | {"HF_HUB_OFFLINE": "1", "HF_HUB_DISABLE_TELEMETRY": "1"}
    text = json.dumps(requests)
    run = subprocess.run(
        command, input=text, env=quiet, capture_output=True, text=True, check=False
    )
    assert run.returncode == 0, run.stderr
    return list(json.loads(run.stdout))


def test_the_vectors_are_those_of_sentence_transformers(tmp_path: Path) -> None:
    exported = download_embedding_model("Xenova/all-MiniLM-L6-v2")
    assert exported is not None
    with hub_access(MODEL) as hub:
        published = Path(hub.snapshot_download(MODEL, allow_patterns=["*.json", "*.safetensors"]))
    for name, (files, _) in CASES.items():
        originals = (*published.glob("*.json"), published / "1_Pooling/config.json")
        copies = {str(p.relative_to(published)): json.loads(p.read_bytes()) for p in originals}
        write_files(tmp_path / name, copies | files)
        (tmp_path / name / "model.safetensors").symlink_to(published / "model.safetensors")
        (tmp_path / name / "model.onnx").symlink_to(exported / "onnx/model.onnx")
    wanted = oracle([(str(tmp_path / name), TEXTS, prompt) for name, (_, prompt) in CASES.items()])
    for (name, (_, prompt)), vectors in zip(CASES.items(), wanted, strict=True):
        calls = [EncodeForEmbedding(text, prompt, truncate_to=-1) for text in TEXTS]
        got = embed(tmp_path / name, tmp_path, *calls)
        np.testing.assert_allclose(got, vectors, atol=1e-4, err_msg=name)
    bare = embed(exported, tmp_path, *map(EncodeForEmbedding, TEXTS[:-1]))
    np.testing.assert_allclose(bare, wanted[0][:-1], atol=1e-5)
