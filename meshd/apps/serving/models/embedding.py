"""Recognise, download and package embedding models: an exported transformer and its tokenizer."""

from pathlib import Path

import msgspec
from msgspec.structs import replace

from meshd.apps.serving.model_calls import EncodeForEmbedding
from meshd.apps.serving.models.embedding_settings import (
    MODULES_FILE,
    EmbeddingSettings,
    read_embedding_settings,
)
from meshd.apps.serving.models.folder import bad_model, read_json
from meshd.apps.serving.models.hub_access import hub_access
from meshd.apps.serving.models.package import ModelPackage, package_onnx
from meshd.apps.serving.models.pooling_graph import add_pooling
from meshd.apps.serving.worker.embedding_text import (
    TOKEN_INPUTS,
    EmbeddingText,
    EmbeddingVocabulary,
)
from meshd.apps.serving.worker.frame_model import FrameModel
from meshd.apps.serving.worker.tensors import unpack_tensors
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.onnx_weights import (
    WEIGHTS_FILE,
    Proto,
    inspect_model_file,
    pack,
    read_model,
)
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError

ONNX_FILES = ("onnx/model.onnx", "model.onnx")
"""The paths at which a model's folder may have its ONNX file, in order of preference."""

_SETTINGS_FILES = (
    MODULES_FILE,
    "config*.json",
    "sentence_*_config.json",
    "*/config.json",
    "tokenizer*.json",
    "special_tokens_map.json",
    "added_tokens.json",
)
"""Patterns for the files of an embedding model other than its weights."""

_TOKEN_OUTPUTS = ("last_hidden_state", "token_embeddings")
"""The names that exporters give to the output with one vector for each token."""

_POOLED_OUTPUT = "sentence_embedding"
"""The output of a graph into which all modules of sentence-transformers have been exported."""


def is_embedding_model(folder: Path) -> bool:
    """Return whether a folder holds an embedding model rather than a language model."""
    has_onnx = any((folder / name).exists() for name in ONNX_FILES)
    return (folder / MODULES_FILE).exists() or (has_onnx and not _generates_text(folder))


def download_embedding_model(name: str) -> Path | None:
    """Download a model from the Hugging Face Hub if it is an embedding model.

    Returns:
        The model's folder in the hub's local cache, or None if it is another kind of model.

    Raises:
        MeshError: "unknown-model", "hub-unreachable", or "bad-model" if its settings are
            unsupported, in which case its weights are not fetched.
    """
    with hub_access(name) as hub:

        def fetch(*patterns: str) -> Path:
            return Path(hub.snapshot_download(name, allow_patterns=list(patterns)))

        folder = fetch("config.json", MODULES_FILE)
        if (folder / MODULES_FILE).exists():
            read_embedding_settings(fetch(*_SETTINGS_FILES))
        elif _generates_text(folder):
            return None
        for file in ONNX_FILES:
            if (fetch(f"{file}*") / file).exists():  # The pattern includes external weights.
                return fetch(*_SETTINGS_FILES)
    return folder if is_embedding_model(folder) else None


def _generates_text(folder: Path) -> bool:
    classes = str(read_json(folder / "config.json").get("architectures"))
    return any(end in classes for end in ("ForCausalLM", "LMHeadModel", "ConditionalGeneration"))


def package_embedding_model(folder: Path, scratch: Path) -> ModelPackage:
    """Add the pooling to the ONNX file in a folder, try it on one text, and package it for serving.

    The extended model is written to `scratch`, which must exist until it has been uploaded.

    Raises:
        MeshError: "bad-model" or "file-too-large".
    """
    settings = read_embedding_settings(folder)
    path = next((folder / name for name in ONNX_FILES if (folder / name).exists()), None)
    if path is None:
        export = 'SentenceTransformer(NAME, backend="onnx").save_pretrained(FOLDER)'
        message = f"this embedding model has no {' or '.join(ONNX_FILES)}"
        raise bad_model(f"{message}; export it with {export}, and serve that folder")
    model = read_model(path)
    vocabulary = _add_pooling(model, settings, path)
    extended = _write(model, scratch, path)
    vocabulary = replace(vocabulary, dimensions=_try_out(extended, vocabulary, path))
    package = package_onnx(extended)
    pooling = " + ".join(vocabulary.pooling) or "its own"
    package.summary = (
        f"embeds up to {settings.tokens_max:,} tokens in {vocabulary.dimensions:,} dimensions, "
        f"with {pooling} pooling, {'normalised' if settings.normalise else 'not normalised'}"
    )
    package.fields["kind"] = "embedding"
    package.fields["vocabulary"] = package.blobs.add(Content.of(msgspec.msgpack.encode(vocabulary)))
    if settings.pooling is None:
        used = "mean of the token embeddings" if vocabulary.pooling else f"output {_POOLED_OUTPUT}"
        package.warnings.append(
            f"the model has no {MODULES_FILE} of sentence-transformers, so the normalised {used} "
            "is used; check that it was trained for that"
        )
    return package


def _add_pooling(model: Proto, settings: EmbeddingSettings, path: Path) -> EmbeddingVocabulary:
    """Check the graph's inputs and outputs, add the pooling, and return the matching vocabulary."""
    weights = {tensor.name for tensor in model.graph.initializer}
    inputs = tuple(each.name for each in model.graph.input if each.name not in weights)
    if unknown := [name for name in inputs if name not in TOKEN_INPUTS]:
        raise bad_model(f"{path} takes {unknown[0]}; supported inputs: {', '.join(TOKEN_INPUTS)}")
    outputs = [each.name for each in model.graph.output]
    source = next((name for name in _TOKEN_OUTPUTS if name in outputs), None)
    modes = settings.pooling or ("mean",)
    if _POOLED_OUTPUT in outputs and settings.pooling is None:
        source = _POOLED_OUTPUT
        modes = ()
    if source is None:
        message = f"{path} outputs {', '.join(outputs[:3])}, not {' or '.join(_TOKEN_OUTPUTS)}"
        raise bad_model(f"{message}, so it cannot embed texts; to send it arrays, serve that file")
    add_pooling(model, source, modes, normalise=settings.normalise, width=settings.width)
    return EmbeddingVocabulary(
        tokenizer=settings.tokenizer,
        inputs=inputs,
        pooling=modes,
        tokens_max=settings.tokens_max,
        prompts=settings.prompts,
        default_prompt=settings.default_prompt,
        pools_prompt=settings.pools_prompt,
        truncates_left=settings.truncates_left,
        first_position=settings.first_position,
    )


def _write(model: Proto, scratch: Path, source: Path) -> Path:
    """Write a model and its external weights to `scratch`, and return the model's path."""
    packed = pack(model)
    if max(packed.model.size, packed.weights.size) > BLOB_BYTES_MAX:
        message = f"{source} has {packed.size:,} bytes; the limit is {BLOB_BYTES_MAX:,}"
        raise InputError("file-too-large", message)
    for name, content in (("model.onnx", packed.model), (WEIGHTS_FILE, packed.weights)):
        with (scratch / name).open("wb") as file:
            file.writelines(content.chunks())
    return scratch / "model.onnx"


def _try_out(model: Path, vocabulary: EmbeddingVocabulary, source: Path) -> int:
    """Embed a short text as a replica would, and return the length of the vector."""
    frame = EmbeddingText(vocabulary).encode(EncodeForEmbedding("Hello", truncate_to=-1)).data
    (reply,) = FrameModel(inspect_model_file(model)).run([frame]).frames
    if reply.code:
        raise bad_model(f"{source} cannot embed a text: {reply.message}")
    (vectors,) = unpack_tensors(reply.data).values()
    return vectors.size
