"""Download and read language models in the Hugging Face format.

A checkpoint is a folder with `config.json`, weights in safetensors files, and a tokenizer.
"""

import glob
import math
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import ml_dtypes  # noqa: F401 - registers bfloat16 with NumPy; most checkpoints use it
import msgspec
import numpy as np

from meshd.apps.serving.models.architecture import HEAD, DecoderConfig, read_config
from meshd.apps.serving.models.folder import bad_model, convert, read_json
from meshd.apps.serving.models.hub_access import hub_access
from meshd.apps.serving.models.vocabulary import VOCABULARY_FILES
from meshd.base.distribution import missing_models_extra
from meshd.host.workers.child.arrays import Array

try:
    from safetensors import SafetensorError, safe_open
except ImportError:
    raise missing_models_extra() from None

PIECE_WEIGHTS = 1 << 21
"""Number of weights that are read at a time, which bounds the memory that preparation takes."""

_WEIGHTS_FILE = "model.safetensors"
"""The file with all weights of a model that is not sharded."""

_INDEX_FILE = "model.safetensors.index.json"
"""The file that says which file of a sharded model contains each tensor."""

_BUFFERS = ("rotary_emb.inv_freq", ".attn.bias", ".attn.masked_bias")
"""The endings of tensors that older checkpoints store, but that follow from the configuration."""

_HUB_NAME = re.compile(r"\w[\w.-]*/\w[\w.-]*", re.ASCII)
"""Pattern for the name of a model on the Hugging Face Hub, of the form `owner/model`."""


class _Index(msgspec.Struct, frozen=True):
    weight_map: dict[str, str]


class _Tensor(NamedTuple):
    """The file that stores a tensor, with the name, shape and type that it has there."""

    path: Path
    name: str
    shape: tuple[int, ...]
    dtype: str


def is_hub_name(text: str) -> bool:
    """Return whether text looks like a Hugging Face model name (`owner/model`), not an
    ONNX file.
    """
    return bool(_HUB_NAME.fullmatch(text)) and not text.endswith(".onnx")


def download(name: str, check: Callable[[Path], object] = read_config) -> Path:
    """Download a model from the Hugging Face Hub, and return its folder in the hub's local cache.

    Args:
        name: The model's name, of the form `owner/model`.
        check: Called with the folder before the weights are fetched, so that it can refuse the
            model by raising an error.

    Raises:
        NotFound: "unknown-model" if the model does not exist or access to it is denied.
        MeshError: "hub-unreachable" if the download fails for another reason.
        InputError: "bad-model" if the configuration is invalid or unsupported.
    """
    with hub_access(name) as hub:
        read_config(Path(hub.hf_hub_download(name, "config.json")).parent)
        wanted = ["config.json", "adapter_config.json", _INDEX_FILE, *VOCABULARY_FILES]
        folder = Path(str(hub.snapshot_download(name, allow_patterns=wanted)))
        check(folder)
        wanted += map(glob.escape, sorted({_WEIGHTS_FILE, *_read_index(folder).values()}))
        return Path(str(hub.snapshot_download(name, allow_patterns=wanted)))


class Checkpoint:
    """The weights of a language model, which are read a few rows at a time to save memory.

    Tensors are named as in `DecoderConfig.shapes`. Methods raise `InputError` "bad-model" if the
    folder is incomplete or invalid.
    """

    def __init__(self, folder: Path, config: DecoderConfig, tensors: dict[str, _Tensor]) -> None:
        self.folder = folder
        self.config = config
        self.warnings: list[str] = []
        """Oddities of the weights that transformers also tolerates with a warning."""
        self._tensors = tensors

    @classmethod
    def from_folder(cls, folder: Path) -> Checkpoint:
        """Open the checkpoint in a folder, and check that its weights match its configuration."""
        config = read_config(folder)
        tensors = _find_tensors(folder)
        tied = tensors.get(config.embedding) or tensors.get(HEAD)
        if config.tie_word_embeddings and tied:  # A head that is stored anyway is used.
            tensors = {config.embedding: tied, HEAD: tied} | tensors
        checkpoint = cls(folder, _with_stored_sizes(config, tensors), tensors)
        checkpoint._check_needed()
        checkpoint._check_unused()
        return checkpoint

    @property
    def parameters(self) -> int:
        """Number of parameters of the model. A tied head is not counted again."""
        used = {self._tensors[name] for name in self.config.shapes() if self.has(name)}
        return sum(math.prod(tensor.shape) for tensor in used)

    def has(self, name: str) -> bool:
        """Return whether the checkpoint stores a tensor."""
        return name in self._tensors

    def shape(self, name: str) -> tuple[int, ...]:
        """Return a tensor's shape, which for a layer's matrix is (outputs, inputs)."""
        return self._tensors[name].shape[:: -1 if self._is_transposed(name) else 1]

    def read(self, name: str) -> Array:
        """Return a whole tensor as float32."""
        return np.concatenate(list(self.pieces(name)))

    def pieces(self, name: str) -> Iterator[Array]:
        """Yield a tensor as float32, in pieces of consecutive rows.

        The file is opened for each piece, because its pages stay in memory while it is open.
        """
        tensor = self._tensors[name]
        count, *row = self.shape(name)
        step = max(1, PIECE_WEIGHTS // math.prod(row))
        for begin in range(0, count, step):
            rows = slice(begin, min(count, begin + step))
            with _opened(tensor.path) as file:
                stored = file.get_slice(tensor.name)
                piece = stored[:, rows].T if self._is_transposed(name) else stored[rows]
            piece = np.ascontiguousarray(piece, np.float32)
            if not np.isfinite(piece).all():
                raise bad_model(f"{tensor.name} in {tensor.path} contains NaN or infinity")
            yield piece

    def _is_transposed(self, name: str) -> bool:
        """Return whether a tensor is stored as (inputs, outputs), as in GPT-2's layers."""
        return self.config.is_gpt2 and name.startswith("h.") and len(self._tensors[name].shape) > 1

    def _check_needed(self) -> None:
        """Refuse the checkpoint if a tensor is missing, quantised or of the wrong shape."""
        shapes = self.config.shapes()
        biases = [name for name in shapes if name.endswith(".bias")]
        if self.config.model_type == "qwen2" and not any(map(self.has, biases)):
            self.warnings.append("the weights have no attention biases, so these are zero")
            shapes = {name: shape for name, shape in shapes.items() if name not in biases}
        for name, shape in shapes.items():
            if not self.has(name):
                untied = name == HEAD and not self.config.tie_word_embeddings
                why = ", and tie_word_embeddings is not set in config.json" if untied else ""
                raise bad_model(
                    f"the weights in {self.folder} lack {name}{why}; is a file missing?"
                )
            tensor = self._tensors[name]
            if tensor.dtype not in ("BF16", "F16", "F32", "F64"):
                message = f"{tensor.name} is quantised ({tensor.dtype})"
                raise bad_model(f"{message}; serve the unquantised model with --bits")
            if self.shape(name) != shape:
                message = f"{tensor.name} in {tensor.path} has the shape {self.shape(name)}"
                raise bad_model(f"{message}, but config.json implies {shape}")

    def _check_unused(self) -> None:
        """Refuse a further tensor inside a module that is used, and warn of any other."""
        shapes = self.config.shapes()
        modules = tuple(name.rpartition(".")[0] + "." for name in shapes)
        layers = range(self.config.num_hidden_layers)
        modules += tuple(f"{kind}.{layer}." for kind in ("h", "layers") for layer in layers)
        unused = [n for n in self._tensors if n not in shapes and not n.endswith(_BUFFERS)]
        for name in unused:
            if name.startswith(modules):
                message = f"the weights in {self.folder} have {name}, but a model of type"
                raise bad_model(
                    f"{message} {self.config.model_type} with this config.json does not"
                )
        if unused:
            self.warnings.append(
                f"config.json has no use for {len(unused)} of the tensors, such as {unused[0]}"
            )


def _read_index(folder: Path) -> dict[str, str]:
    """Return the file of each tensor of a sharded model, or an empty dict if there is no index."""
    path = folder / _INDEX_FILE
    files = convert(read_json(path), _Index, path).weight_map if path.exists() else {}
    for file in files.values():
        if Path(file).is_absolute() or ".." in Path(file).parts:
            raise bad_model(f"{path} names {file}, which is outside the model's folder")
    return files


def _find_tensors(folder: Path) -> dict[str, _Tensor]:
    """List the tensors of the single weights file or, without one, of the files of the index."""
    if (folder / _WEIGHTS_FILE).exists():
        return _list_tensors([folder / _WEIGHTS_FILE])
    index = _read_index(folder)
    paths = sorted({folder / file for file in index.values()})
    if missing := [path.name for path in paths if not path.exists()]:
        raise bad_model(f"{folder} lacks {', '.join(missing)}, which {_INDEX_FILE} names")
    paths = paths or sorted(folder.glob("model*.safetensors"))
    paths = paths or sorted(folder.glob("*.safetensors"))
    if not paths:
        raise bad_model(f"{folder} has no model.safetensors; pickled weights are not supported")
    tensors = _list_tensors(paths)
    if absent := sorted(index.keys() - {tensor.name for tensor in tensors.values()}):
        raise bad_model(f"{folder / index[absent[0]]} lacks {absent[0]}, which {_INDEX_FILE} names")
    return tensors


def _list_tensors(paths: Iterable[Path]) -> dict[str, _Tensor]:
    tensors: dict[str, _Tensor] = {}
    for path in paths:
        with _opened(path) as file:
            for name in sorted(file.keys()):
                short = name.removeprefix("model.").removeprefix("transformer.")
                if short in tensors:
                    raise bad_model(f"{short} is both in {tensors[short].path} and in {path}")
                stored = file.get_slice(name)
                tensors[short] = _Tensor(path, name, tuple(stored.get_shape()), stored.get_dtype())
    return tensors


@contextmanager
def _opened(path: Path) -> Iterator[Any]:
    try:
        with safe_open(path, "np") as file:
            yield file
    except (SafetensorError, OSError) as error:
        hint = "; is it truncated, or a Git LFS pointer?"
        raise bad_model(f"{path} is not a safetensors file: {error}{hint}") from None


def _with_stored_sizes(config: DecoderConfig, tensors: dict[str, _Tensor]) -> DecoderConfig:
    """Take the sizes that `config.json` omits from the shapes of the tensors."""

    def size(name: str, axis: int = 0) -> int | None:
        shape = tensors[name].shape if name in tensors else ()
        return shape[axis] if shape else None

    inner = size("h.0.mlp.c_fc.weight", -1) or size("layers.0.mlp.up_proj.weight")
    return msgspec.structs.replace(
        config,
        vocab_size=config.vocab_size or size(config.embedding),
        intermediate_size=config.intermediate_size or inner,
        head_dim=config.head_dim or size("layers.0.self_attn.q_norm.weight"),
    )
