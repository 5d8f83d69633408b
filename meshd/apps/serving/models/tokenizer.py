"""Assemble a model's tokenizer from the files of its folder, as transformers' `AutoTokenizer` does.

`tokenizer.json` is not the whole truth. Other files add special tokens to it, and three of
transformers' tokenizer classes keep only its vocabulary and merges. The result here is one
`tokenizer.json` that includes all of this, so that every daemon can load it as it is.
"""

import json
from pathlib import Path
from typing import Any

import msgspec

from meshd.apps.serving.models.folder import bad_model, convert, read_json
from meshd.apps.serving.worker.chat_text import load_tokenizer

_DEFAULT_TOKENS = {
    "GPT2Tokenizer": dict.fromkeys(("bos_token", "eos_token", "unk_token"), "<|endoftext|>"),
    "LlamaTokenizer": {"bos_token": "<s>", "eos_token": "</s>", "unk_token": "<unk>"},
    "Qwen2Tokenizer": dict.fromkeys(("eos_token", "pad_token", "unk_token"), "<|endoftext|>"),
}
"""The tokenizer classes that build their own pipeline, and the special tokens that they assume."""

_CLASS_OF_TYPE = {"gpt2": "GPT2Tokenizer", "qwen3": "Qwen2Tokenizer"}
"""The tokenizer class of each `model_type` whose folder names none."""

_QWEN_WORDS = (
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n]*"
    r"|\s*[\r\n]+|\s+(?!\S)|\s+"
)
"""The pattern with which Qwen's tokenizers split text into words."""

_UNSUPPORTED = ("split_special_tokens", "sanitize_control_tokens")
"""Switches in `tokenizer_config.json` that change a prompt's tokens, and that meshd lacks."""


class _Token(msgspec.Struct, frozen=True):
    """An added token, which is matched in the text before the rest is split into tokens."""

    content: str
    single_word: bool = False
    lstrip: bool = False
    rstrip: bool = False
    normalized: bool | None = None
    special: bool = False


class _Settings(msgspec.Struct, frozen=True):
    """The keys of `tokenizer_config.json` that shape the tokenizer, besides its named tokens."""

    tokenizer_class: str | None = None
    added_tokens_decoder: dict[int, _Token] = {}
    additional_special_tokens: list[str | _Token] | None = None
    extra_special_tokens: list[str | _Token] | dict[str, str | _Token] | None = None
    add_prefix_space: bool | None = None
    legacy: bool | None = False


def read_tokenizer(folder: Path, config: dict[str, Any]) -> tuple[str, dict[str, str]]:
    """Return a model's complete `tokenizer.json`, and its special tokens by name (`eos_token`).

    Args:
        folder: The model's folder.
        config: The contents of its `config.json`.

    Raises:
        MeshError: "bad-model" if a file is missing or invalid, or a setting is unsupported.
    """
    if not (folder / "tokenizer.json").exists():
        hint = "transformers writes one with AutoTokenizer.from_pretrained(...).save_pretrained"
        raise bad_model(f"{folder} has no tokenizer.json; {hint}")
    tokenizer = read_json(folder / "tokenizer.json") | {"truncation": None, "padding": None}
    ids = load_tokenizer(json.dumps(tokenizer)).get_vocab()
    path = folder / "tokenizer_config.json"
    fields = read_json(path)
    if "added_tokens_decoder" not in fields:  # transformers before 4.34 used separate files.
        fields |= read_json(folder / "special_tokens_map.json")
        added = convert(read_json(folder / "added_tokens.json"), dict[str, int], folder)
        fields["added_tokens_decoder"] = {
            str(number): {"content": text} for text, number in added.items() if text not in ids
        }
    for key in _UNSUPPORTED:
        if fields.get(key):
            raise bad_model(f"{path}: {key} is not supported")
    settings = convert(fields, _Settings, path)
    kind = _class_of(tokenizer, settings, config)
    if kind:
        _replace_pipeline(tokenizer, kind, settings)
    named = {name: text for name, text in _DEFAULT_TOKENS.get(kind, {}).items() if text in ids}
    named |= {name: value for name, value in fields.items() if name.endswith("_token")}
    extra = settings.extra_special_tokens or settings.additional_special_tokens or []
    given = {name: value for name, value in named.items() if isinstance(value, str | dict)}
    specials = convert(given, dict[str, str | _Token], path)
    specials |= extra if isinstance(extra, dict) else {}
    listed = [*specials.values(), *(extra if isinstance(extra, list) else ())]
    _add_tokens(tokenizer, ids, settings.added_tokens_decoder, listed)
    texts = {name: t if isinstance(t, str) else t.content for name, t in specials.items()}
    return json.dumps(tokenizer, ensure_ascii=False, separators=(",", ":")), texts


def _class_of(tokenizer: dict[str, Any], settings: _Settings, config: dict[str, Any]) -> str:
    """Return the class that builds its own pipeline for this model, or "" to use the file's.

    A class is ignored if the vocabulary is of another family, which it could only garble.
    """
    model_type = config["model_type"]
    named = settings.tokenizer_class or config.get("tokenizer_class")
    kind = str(named or _CLASS_OF_TYPE.get(model_type)).removesuffix("Fast")
    kind = {"qwen2": "Qwen2Tokenizer", "mistral": ""}.get(model_type, kind)
    if kind not in _DEFAULT_TOKENS or "merges" not in tokenizer["model"]:
        return ""
    is_byte_level = "ByteLevel" in str([tokenizer.get("pre_tokenizer"), tokenizer.get("decoder")])
    return kind if is_byte_level == (kind != "LlamaTokenizer") else ""


def _replace_pipeline(tokenizer: dict[str, Any], kind: str, settings: _Settings) -> None:
    """Replace everything but the vocabulary and post-processor with what the class `kind` uses."""
    is_llama = kind == "LlamaTokenizer"
    has_space = is_llama if settings.add_prefix_space is None else settings.add_prefix_space
    byte_level = {"type": "ByteLevel", "add_prefix_space": has_space, "trim_offsets": True}
    tokenizer |= {"normalizer": None, "pre_tokenizer": byte_level, "decoder": byte_level}
    model = {"type": "BPE", "fuse_unk": is_llama, "byte_fallback": is_llama}
    tokenizer["model"] = model | {key: tokenizer["model"][key] for key in ("vocab", "merges")}
    if kind == "Qwen2Tokenizer":
        split = {"type": "Split", "pattern": {"Regex": _QWEN_WORDS}, "behavior": "Isolated"}
        steps = [split | {"invert": False}, byte_level | {"use_regex": False}]
        tokenizer["normalizer"] = {"type": "NFC"}
        tokenizer["pre_tokenizer"] = {"type": "Sequence", "pretokenizers": steps}
    elif is_llama:
        scheme = ("always" if settings.legacy else "first") if has_space else "never"
        metaspace = {"type": "Metaspace", "replacement": "▁", "split": False}
        tokenizer["pre_tokenizer"] = metaspace | {"prepend_scheme": scheme}
        decoders: list[dict[str, Any]] = [
            {"type": "Replace", "pattern": {"String": "▁"}, "content": " "},
            {"type": "ByteFallback"},
            {"type": "Fuse"},
            {"type": "Strip", "content": " ", "start": int(has_space), "stop": 0},
        ]
        tokenizer["decoder"] = {"type": "Sequence", "decoders": decoders}


def _add_tokens(
    tokenizer: dict[str, Any],
    ids: dict[str, int],
    numbered: dict[int, _Token],
    specials: list[str | _Token],
) -> None:
    """Add the tokens that only the settings name, and give the others the settings' flags.

    A token that is not in the vocabulary gets the next free id, which is recorded in `ids`.
    """
    added = {each["content"]: each for each in tokenizer.get("added_tokens") or ()}
    tokens = {token.content: token for _, token in sorted(numbered.items())}
    for special in specials:
        token = _Token(special) if isinstance(special, str) else special
        if token.content in tokens or token.content not in added:
            token = tokens.get(token.content, token)
            tokens[token.content] = msgspec.structs.replace(token, special=True)
    for text, token in tokens.items():
        if text:
            normalized = not token.special if token.normalized is None else token.normalized
            number = ids.setdefault(text, len(ids))
            added[text] = msgspec.to_builtins(token) | {"id": number, "normalized": normalized}
    tokenizer["added_tokens"] = sorted(added.values(), key=lambda each: each["id"])
