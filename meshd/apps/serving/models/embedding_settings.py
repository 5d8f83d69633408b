"""Read the files in which sentence-transformers describes how a model turns a text into a vector.

A setting that would change the vectors is either applied or refused by name.
"""

import json
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from meshd.apps.serving.models.folder import JSON_BYTES_MAX, bad_model, convert, read_json
from meshd.apps.serving.models.tokenizer import read_tokenizer
from meshd.apps.serving.worker.embedding_text import Pooling
from meshd.host.adapters.user_files import read_user_settings
from protocols.errors import MALFORMED
from protocols.serve import CONTEXT_MAX

MODULES_FILE = "modules.json"
"""The file that lists the steps of a sentence-transformers model, and marks a folder as one."""

_POOLING_FLAGS: dict[str, Pooling] = {
    "pooling_mode_cls_token": "cls",
    "pooling_mode_max_tokens": "max",
    "pooling_mode_mean_tokens": "mean",
    "pooling_mode_mean_sqrt_len_tokens": "mean_sqrt_len_tokens",
    "pooling_mode_weightedmean_tokens": "weightedmean",
    "pooling_mode_lasttoken": "lasttoken",
}
"""The keys with which older versions choose pooling modes, in the order of concatenation."""

_PLAIN_TRANSFORMER = {
    "transformer_task": "feature-extraction",
    "module_output_name": "token_embeddings",
    "modality_config": {"text": {"method": "forward", "method_output_name": "last_hidden_state"}},
    "unpad_inputs": True,
}
"""The values that further keys of a transformer's settings may have, besides being empty."""

_BERT_SWITCHES = {
    "do_lower_case": "lowercase",
    "strip_accents": "strip_accents",
    "tokenize_chinese_chars": "handle_chinese_chars",
}
"""The keys of `tokenizer_config.json` that override those of a BERT tokenizer's normalizer."""

_AFTER_PADDING = (
    *("camembert", "data2vec-text", "esm", "ibert", "longformer", "luke", "mpnet"),
    *("roberta", "roberta-prelayernorm", "xlm-roberta", "xlm-roberta-xl", "xmod"),
)
"""The model types that number their positions from `pad_token_id + 1`, as fairseq does."""

_Count = Annotated[int, Meta(ge=1)]


class _Module(msgspec.Struct, frozen=True):
    """One entry of `modules.json`."""

    type: str
    path: str = ""

    @property
    def name(self) -> str:
        """The name of a class of sentence-transformers, or the full path of any other class."""
        is_own = self.type.startswith("sentence_transformers.")
        return self.type.rpartition(".")[2] if is_own else self.type


class _PoolingConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `config.json` of a pooling module, without `_POOLING_FLAGS`."""

    word_embedding_dimension: int = 0
    embedding_dimension: int = 0
    pooling_mode: Pooling | Annotated[tuple[Pooling, ...], Meta(min_length=1)] | None = None
    include_prompt: bool = True


class _ModelConfig(msgspec.Struct, frozen=True):
    """The keys of `config_sentence_transformers.json` that affect the vectors."""

    model_type: Literal["SentenceTransformer"] = "SentenceTransformer"
    prompts: dict[str, str | None] | None = None
    default_prompt_name: str | None = None
    truncate_dim: _Count | None = None


@dataclass(frozen=True, slots=True)
class EmbeddingSettings:
    """Everything besides its ONNX graph that determines the vectors of an embedding model."""

    tokenizer: str
    """The contents of a `tokenizer.json` that includes the settings of the other files."""
    tokens_max: int
    first_position: int
    """The position id of a text's first token."""
    truncates_left: bool
    pooling: tuple[Pooling, ...] | None
    """The pooling modes, or None if the folder does not give them."""
    pools_prompt: bool
    normalise: bool
    width: int | None
    """The number of leading dimensions to keep, or None to keep all."""
    prompts: dict[str, str]
    default_prompt: str


def read_embedding_settings(folder: Path) -> EmbeddingSettings:
    """Read the settings of the embedding model in a folder.

    Raises:
        InputError: "bad-model" if a file is invalid, or names a module or setting that meshd lacks.
    """
    pooling, pools_prompt, normalise = _read_modules(folder)
    path = folder / "config_sentence_transformers.json"
    config = convert(read_json(path), _ModelConfig, path)
    prompts = {"query": "", "document": ""}
    prompts |= {name: text or "" for name, text in (config.prompts or {}).items()}
    default = config.default_prompt_name
    if default is not None and default not in prompts:
        raise bad_model(f"{path}: default_prompt_name {default!r} is not among its prompts")
    tokens_max, lowercase = _read_transformer(folder)
    tokenizer_config = read_json(folder / "tokenizer_config.json")
    first_position, tokens_max = _positions(folder, tokenizer_config, tokens_max)
    return EmbeddingSettings(
        tokenizer=_read_tokenizer(folder, tokenizer_config, lowercase),
        tokens_max=tokens_max,
        first_position=first_position,
        truncates_left=tokenizer_config.get("truncation_side") == "left",
        pooling=pooling,
        pools_prompt=pools_prompt,
        normalise=normalise,
        width=config.truncate_dim,
        prompts=prompts,
        default_prompt="" if default is None else prompts[default],
    )


def _read_modules(folder: Path) -> tuple[tuple[Pooling, ...] | None, bool, bool]:
    """Return the pooling modes, whether they include the prompt, and whether to normalise."""
    path = folder / MODULES_FILE
    if not path.exists():
        return None, True, True
    try:
        modules = msgspec.json.decode(read_user_settings(path, JSON_BYTES_MAX), type=list[_Module])
    except MALFORMED as error:
        raise bad_model(f"{path}: {error}") from None
    names = [module.name for module in modules]
    if names not in (["Transformer", "Pooling"], ["Transformer", "Pooling", "Normalize"]):
        supported = "a Transformer, a Pooling and an optional Normalize are supported"
        raise bad_model(f"{path} has the modules {', '.join(names)}; only {supported}")
    if PurePosixPath(modules[0].path).parts:
        raise bad_model(f"{path}: a Transformer in a subfolder is not supported")
    path = folder / modules[1].path / "config.json"
    if not (fields := read_json(path)):
        raise bad_model(f"{path} is missing or empty, so the model's pooling is unknown")
    flagged = tuple(mode for key, mode in _POOLING_FLAGS.items() if fields.pop(key, False))
    config = convert(fields, _PoolingConfig, path)
    modes = config.pooling_mode or flagged or "mean"
    return (modes,) if isinstance(modes, str) else modes, config.include_prompt, len(names) == 3


def _read_transformer(folder: Path) -> tuple[int | None, bool]:
    """Return the length that the transformer's settings give, and whether to lowercase texts."""
    path = min(folder.glob("sentence_*_config.json"), default=folder / "sentence_bert_config.json")
    fields = read_json(path)
    tokens_max = convert(fields.pop("max_seq_length", None) or 0, int, path)
    lowercase = bool(fields.pop("do_lower_case", False))
    for key, value in fields.items():
        if value and value != _PLAIN_TRANSFORMER.get(key):
            raise bad_model(f"{path}: {key} = {json.dumps(value)} is not supported")
    return tokens_max or None, lowercase


def _positions(
    folder: Path, tokenizer_config: dict[str, Any], max_seq_length: int | None
) -> tuple[int, int]:
    """Return the position id of a text's first token, and the maximum number of its tokens.

    RoBERTa and its relatives reserve their first position embeddings for padding, so their 514
    embeddings hold 512 tokens, even if `max_seq_length` says 514.
    """
    path = folder / "config.json"
    config = read_json(path)
    first = 0
    positions = config.get("max_position_embeddings")
    is_absolute = config.get("position_embedding_type", "absolute") == "absolute"
    if config.get("model_type") in _AFTER_PADDING and is_absolute:
        first = convert(config.get("pad_token_id", 1), int, path) + 1
        positions = positions and convert(positions, int, path) - first
    if max_seq_length:
        return first, min(max_seq_length, positions) if first and positions else max_seq_length
    limits = [tokenizer_config.get("model_max_length"), positions, config.get("n_positions")]
    given = [int(n) for n in limits if isinstance(n, int | float) and 0 < n < 1e9]
    if not given:  # transformers writes 1e30 for a tokenizer without a limit.
        advice = "set max_seq_length in sentence_bert_config.json"
        raise bad_model(f"no file in {folder} gives the maximum length of a text; {advice}")
    return first, min(*given, CONTEXT_MAX)


def _read_tokenizer(folder: Path, tokenizer_config: dict[str, Any], lowercase: bool) -> str:
    """Return a `tokenizer.json` whose normalizer follows the settings in the other files."""
    config = {"model_type": "", **read_json(folder / "config.json")}
    tokenizer = json.loads(read_tokenizer(folder, config)[0])
    normalizer = tokenizer.get("normalizer") or {}
    if normalizer.get("type") == "BertNormalizer":
        given = tokenizer_config.keys() & _BERT_SWITCHES.keys()
        normalizer |= {_BERT_SWITCHES[key]: tokenizer_config[key] for key in given}
    if lowercase:
        steps = [{"type": "Lowercase"}, *filter(None, [normalizer])]
        tokenizer["normalizer"] = {"type": "Sequence", "normalizers": steps}
    return json.dumps(tokenizer, ensure_ascii=False, separators=(",", ":"))
