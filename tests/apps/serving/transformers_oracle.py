"""Answers with transformers what `test_against_transformers.py` asks; runs in its own environment.

Usage: `python transformers_oracle.py QUESTIONS ANSWERS`, which are both JSON files.
"""

import json
import sys
from pathlib import Path
from typing import Any

import torch
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer

from meshd.apps.serving.models.vocabulary import read_vocabulary
from meshd.apps.serving.worker.chat_text import ChatText


def write_weights(folder: Path, dtype: str, shard_size: str) -> None:
    """Save random weights for the folder's `config.json`, and leave that file as it was."""
    config = (folder / "config.json").read_text()
    torch.manual_seed(1)
    model = AutoModelForCausalLM.from_config(AutoConfig.from_pretrained(folder))
    for name, parameter in model.named_parameters():
        is_scale = parameter.ndim == 1 and "bias" not in name
        is_embedding = "embed" in name  # Small values let the epsilon of the norms show.
        torch.nn.init.normal_(parameter, float(is_scale), 0.003 if is_embedding else 0.15)
    model.to(getattr(torch, dtype)).save_pretrained(folder, max_shard_size=shard_size)
    (folder / "config.json").write_text(config)
    (folder / "generation_config.json").unlink()


def logits(folder: str, tokens: list[int], weights: list[str] | None = None) -> list[float]:
    """Return the logits after `tokens`, first writing random weights if `weights` says how."""
    if weights:
        write_weights(Path(folder), *weights)
    model = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    with torch.no_grad():
        return model(torch.tensor([tokens])).logits[0, -1].tolist()


def prompts(folder: str, texts: list[str], chats: list[dict[str, Any]]) -> dict[str, Any]:
    """Return transformers' tokens and texts, and meshd's with the tokenizers that it pins."""
    tokenizer = AutoTokenizer.from_pretrained(folder)
    tokens = [tokenizer(text).input_ids for text in texts]
    ours = ChatText(read_vocabulary(Path(folder))[0])
    beside = [ours.encode_text(text).tokens for text in texts]
    for chat in chats if tokenizer.chat_template else ():
        how = {"tools": chat["tools"], "add_generation_prompt": True, **chat["variables"]}
        tokens.append(tokenizer.apply_chat_template(chat["messages"], **how).input_ids)
        beside.append(ours.encode(**chat).tokens)
    decoded = [tokenizer.decode(ids, skip_special_tokens=True) for ids in tokens]
    return {"tokens": tokens, "texts": decoded, "beside": beside}


if __name__ == "__main__":
    questions = json.loads(Path(sys.argv[1]).read_text())
    answers = {
        name: (logits if "tokens" in question else prompts)(**question)
        for name, question in questions.items()
    }
    Path(sys.argv[2]).write_text(json.dumps(answers))
