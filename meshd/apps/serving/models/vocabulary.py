"""Read what a model needs to turn messages into tokens, and its defaults for generating text."""

import json
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from meshd.apps.serving.model_calls import SamplingDefaults, Vocabulary
from meshd.apps.serving.models.folder import bad_model, convert, read_json
from meshd.apps.serving.models.tokenizer import read_tokenizer
from meshd.apps.serving.worker.chat_text import ChatText, load_tokenizer
from meshd.host.adapters.user_files import read_user_text

PLAIN_TEMPLATE = (
    "{% for message in messages %}{{ message.role | capitalize }}: {{ message.content }}\n"
    "{% endfor %}Assistant:"
)
"""Fallback chat template for a base model that has none: a plain "User: / Assistant:" dialogue."""

_TEMPLATE_FILES = {
    "default": "chat_template.jinja",
    "tool_use": "additional_chat_templates/tool_use.jinja",
}
"""The optional files of named chat templates. They override `tokenizer_config.json`."""

VOCABULARY_FILES = (
    "added_tokens.json",
    "generation_config.json",
    "special_tokens_map.json",
    "tokenizer.json",
    "tokenizer_config.json",
    *_TEMPLATE_FILES.values(),
)
"""The files of a model's folder that `read_vocabulary` reads, besides `config.json`."""

_NOT_APPLIED: dict[str, Any] = {
    "bad_words_ids": [],
    "begin_suppress_tokens": [],
    "constraints": [],
    "dola_layers": None,
    "encoder_no_repeat_ngram_size": 0,
    "encoder_repetition_penalty": 1,
    "epsilon_cutoff": 0,
    "eta_cutoff": 0,
    "exponential_decay_length_penalty": None,
    "force_words_ids": [],
    "forced_bos_token_id": None,
    "forced_eos_token_id": None,
    "guidance_scale": 1,
    "max_length": None,
    "max_time": None,
    "min_length": 0,
    "min_new_tokens": 0,
    "min_p": 0,
    "no_repeat_ngram_size": 0,
    "num_beams": 1,
    "num_return_sequences": 1,
    "penalty_alpha": 0,
    "sequence_bias": [],
    "suppress_tokens": [],
    "token_healing": False,
    "top_h": None,
    "typical_p": 1,
    "watermarking_config": None,
}
"""The generation settings that meshd lacks, each with the value at which it has no effect."""


class _Generation(msgspec.Struct, frozen=True):
    """The keys of `generation_config.json` that meshd applies."""

    do_sample: bool = True
    temperature: Annotated[float, Meta(ge=0, le=2)] = 1.0
    top_p: Annotated[float, Meta(ge=0, le=1)] = 1.0
    top_k: Annotated[int, Meta(ge=-1, le=1 << 24)] = 0
    repetition_penalty: Annotated[float, Meta(ge=0.01, le=100)] = 1.0
    max_new_tokens: Annotated[int, Meta(ge=1, le=1 << 32)] | None = None
    eos_token_id: int | list[int] = []
    stop_strings: str | list[str] = []

    def defaults(self) -> SamplingDefaults:
        """Return the sampling defaults. A false `do_sample` means greedy decoding."""
        return SamplingDefaults(
            temperature=self.temperature if self.do_sample else 0.0,
            top_p=self.top_p,
            top_k=max(0, self.top_k),
            repetition_penalty=self.repetition_penalty,
            max_new_tokens=self.max_new_tokens,
        )


class _NamedTemplate(msgspec.Struct, frozen=True):
    name: str
    template: str


class _Templates(msgspec.Struct, frozen=True):
    chat_template: str | list[_NamedTemplate] | dict[str, str] | None = None


def read_vocabulary(folder: Path, size: int | None = None) -> tuple[Vocabulary, list[str]]:
    """Read a model's tokenizer, chat templates, stop conditions and sampling defaults.

    `size` is the number of tokens that the model has embeddings for, if that is known.

    Returns:
        The vocabulary, and warnings for the user about what is not as the model's author meant it.

    Raises:
        MeshError: "bad-model" if a file is missing or invalid, or a setting is unsupported.
    """
    config = read_json(folder / "config.json")
    text, specials = read_tokenizer(folder, config)
    tokenizer = load_tokenizer(text)
    settings = read_json(folder / "tokenizer_config.json")
    templates = _read_templates(folder, settings)
    generation, warnings = _read_generation(folder, config)
    stop_tokens = _stop_tokens(text, generation, config)
    stop_tokens.append(tokenizer.token_to_id(specials.get("eos_token", "")))
    stop_texts = [stop for stop in _as_list(generation.stop_strings) if stop]
    if not templates:
        warnings.append(
            "the model has no chat template, so it is prompted with plain User:/Assistant: text"
        )
        stop_texts += ["\nUser:", "\nAssistant:"]
    vocabulary = Vocabulary(
        tokenizer=text,
        template=templates.get("default", PLAIN_TEMPLATE),
        variables=specials,
        stop_tokens=tuple(dict.fromkeys(t for t in stop_tokens if isinstance(t, int) and t >= 0)),
        stop_texts=tuple(stop_texts),
        tool_template=templates.get("tool_use", ""),
        is_base=not templates,
        start_tokens=_start_tokens(tokenizer, specials, settings),
        defaults=generation.defaults(),
        size=size or 0,
    )
    prompt = ChatText(vocabulary).encode([{"role": "user", "content": "Hello"}]).tokens
    if size and prompt and max(prompt) >= size:
        message = f"prompts have the token {max(prompt)}, but the model's vocab_size is {size}"
        raise bad_model(f"{folder}: {message}; does the tokenizer belong to another model?")
    return vocabulary, warnings


def _read_templates(folder: Path, settings: dict[str, Any]) -> dict[str, str]:
    """Return the model's chat templates by name. A base model has none; others have "default"."""
    files = {name: folder / file for name, file in _TEMPLATE_FILES.items()}
    templates = {name: read_user_text(path) for name, path in files.items() if path.exists()}
    if not templates:
        match convert(settings, _Templates, folder / "tokenizer_config.json").chat_template:
            case str(template):
                templates = {"default": template}
            case list(named):
                templates = {each.name: each.template for each in named}
            case dict(by_name):
                templates = by_name
    if templates and not templates.get("default"):
        names = ", ".join(sorted(templates))
        message = f"{folder} has no default chat template, or it is empty (found: {names})"
        raise bad_model(f"{message}; save the one to use as {_TEMPLATE_FILES['default']}")
    return templates


def _read_generation(folder: Path, config: dict[str, Any]) -> tuple[_Generation, list[str]]:
    """Return the generation settings, and a warning that names those which are not applied.

    Older models have no `generation_config.json`, and keep the settings in `config.json`.
    """
    path = folder / "generation_config.json"
    if path.exists():
        fields = read_json(path)
    else:
        path = folder / "config.json"
        fields = config
    fields = {key: value for key, value in fields.items() if value is not None}
    ignored = [key for key, neutral in _NOT_APPLIED.items() if fields.get(key, neutral) != neutral]
    warnings = [f"these defaults of {path.name} are not applied: {', '.join(ignored)}"]
    return convert(fields, _Generation, path), warnings if ignored else []


def _stop_tokens(tokenizer: str, generation: _Generation, config: dict[str, Any]) -> list[Any]:
    """Return the ids that end a response according to the two configuration files.

    The generation settings override `config.json`, whose id may be a stale default that denotes
    ordinary text. That id is kept only if it is an added token.
    """
    named = _as_list(generation.eos_token_id)
    added = [token["id"] for token in json.loads(tokenizer)["added_tokens"]]
    return named + [t for t in _as_list(config.get("eos_token_id")) if not named or t in added]


def _start_tokens(
    tokenizer: Any, specials: dict[str, str], settings: dict[str, Any]
) -> tuple[int, ...]:
    """Return the tokens that the tokenizer's post-processor puts before a text.

    If there are none, `add_bos_token` is honoured, as transformers did before version 5.
    """
    bare = list(tokenizer.encode("a", add_special_tokens=False).ids)
    whole = list(tokenizer.encode("a", add_special_tokens=True).ids)
    starts = (at for at in range(len(whole)) if whole[at : at + len(bare)] == bare)
    tokens = whole[: next(starts, 0)]
    bos = tokenizer.token_to_id(specials.get("bos_token", ""))
    if not tokens and settings.get("add_bos_token") and bos is not None:
        tokens = [bos]
    return tuple(tokens)


def _as_list(value: Any) -> list[Any]:
    return list(value) if isinstance(value, list) else [value]
