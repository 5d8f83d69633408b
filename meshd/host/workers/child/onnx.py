"""Loads and runs ONNX models deterministically, on one CPU thread or on an accelerator."""

import re
import sys
from collections.abc import Callable, Hashable, Sequence
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

from meshd.host.workers.child import arrays, limits
from meshd.host.workers.child.arrays import Array
from meshd.host.workers.child.model_cache import ModelCache
from meshd.host.workers.child.onnx_runtime import bindings, onnxruntime
from protocols.errors import MeshError
from protocols.features import best_first
from protocols.gpus import GPU_ACCELERATORS
from protocols.jobspec import ANY_ACCELERATOR, CPU

_NPZ_BYTES_PER_ARRAY = 1024
"""Upper estimate of the header bytes per array in an .npz file, barring very long names."""
REFUSALS = (
    bindings.EPFail,
    bindings.Fail,
    bindings.InvalidArgument,
    bindings.InvalidGraph,
    bindings.InvalidProtobuf,
    bindings.NoModel,
    bindings.NoSuchFile,
    bindings.NotFound,
    bindings.NotImplemented,
    bindings.RuntimeException,
    RuntimeError,
    TypeError,
    ValueError,
)
"""The exceptions that onnxruntime raises for an invalid model or input."""

_NO_GPU_MEMORY = re.compile(
    r"CUDA.*out of memory|_ALLOC_FAILED|allocate memory for requested buffer|Available memory of"
)
"""Pattern of the errors of CUDA, its libraries and onnxruntime's arena, which only GPUs have."""


class OnnxRunner:
    """Runs ONNX shards, and caches the sessions of recently used models."""

    def __init__(self) -> None:
        self._sessions: ModelCache[Any] = ModelCache()

    def run(
        self,
        key: Hashable,
        model_file: Callable[[], Path],
        sources: Sequence[Path],
        accelerators: tuple[str, ...] = (CPU,),
        threads: int = 1,
    ) -> ModelOutputs:
        """Run a model on the arrays in the input files, and return its outputs.

        Args:
            key: The identity of the model in the session cache.
            model_file: Returns the model's path. It is called only on a cache miss.
            sources: The .npy or .npz input files. Arrays that the model does not name are ignored.
            accelerators: The accelerators to try in order; the first that loads the model is used.
            threads: The number of threads that one operator may use.

        Raises:
            MeshError: "bad-model", "no-accelerator" or "bad-input".
            MemoryError: If an allocation fails.
        """
        arrays_by_name = arrays.concatenate([arrays.read(source) for source in sources])
        session = self._session((key, threads), model_file, accelerators, threads)
        outputs = run_session(session, select_inputs(session, arrays_by_name))
        return ModelOutputs(outputs, _accelerator_of(session.get_providers()[0]))

    def _session(
        self,
        key: Hashable,
        model_file: Callable[[], Path],
        accelerators: tuple[str, ...],
        threads: int,
    ) -> Any:
        session = self._sessions.get((key, accelerators))
        if session is None:
            model = model_file()
            if accelerators[0] in GPU_ACCELERATORS:  # The shard was promised that memory.
                self._sessions = ModelCache()
            session = first_session(model, accelerators, threads)
            size = sum(file.stat().st_size for file in model.parent.rglob("*"))
            self._sessions.keep((key, accelerators), session, size)
        return session


def run_session(session: Any, feed: dict[str, Array]) -> dict[str, Array]:
    """Run an onnxruntime session on the inputs in `feed`, and return its outputs by name.

    Raises:
        MeshError: "bad-input" if the model rejects the inputs, or "bad-model" if an output cannot
            be converted to an array.
        MemoryError: If an allocation fails.
    """
    try:
        values = session.run(None, feed)
    except REFUSALS as error:
        _raise_if_memory(error)
        # Usually an input has the wrong name, type or shape; onnxruntime's message says which.
        message = f"the model cannot run on this input: {_one_line(error)}"
        raise MeshError("bad-input", message) from None
    outputs: dict[str, Array] = {}
    for output, value in zip(session.get_outputs(), values, strict=True):
        outputs |= _as_arrays(output.name, value)
    return outputs


def first_session(model: Path, accelerators: Sequence[str], threads: int = 1) -> Any:
    """Load a model on the first of `accelerators` that works, or raise the last one's error."""
    for accelerator in accelerators[:-1]:
        with suppress(MeshError):
            return load_session(model, accelerator, threads=threads)
    return load_session(model, accelerators[-1], threads=threads)


def choose_accelerators(wanted: str, offered: Sequence[str]) -> tuple[str, ...]:
    """Return the accelerators to try, in order, for a job that asks for `wanted`.

    For "any" these are the `offered` ones, best first, and then the CPU.
    """
    return (*best_first(offered), CPU) if wanted == ANY_ACCELERATOR else (wanted,)


def working_accelerators() -> list[str]:
    """Return the accelerators that can load a test model on this machine, best first.

    The test is needed because onnxruntime lists its providers even if their devices are absent.
    """
    from onnx import parser

    text = (
        '<ir_version: 8, opset_import: ["": 13]> probe (float[1] x) => (float[1] y) {y = Relu(x)}'
    )
    model = parser.parse_model(text).SerializeToString()
    working = []
    for accelerator in _providers():
        with suppress(MeshError):
            load_session(model, accelerator)
            working.append(accelerator)
    return best_first(name for name in working if name != CPU)


def _providers() -> dict[str, str]:
    """Return the execution providers of this onnxruntime build, keyed by short name.

    Azure's provider is omitted, because it is a client for web services.
    """
    available = onnxruntime.get_available_providers()
    return {_accelerator_of(name): name for name in available if not name.startswith("Azure")}


def _accelerator_of(provider: str) -> str:
    """Return a provider's short name: "cuda" for "CUDAExecutionProvider"."""
    return provider.removesuffix("ExecutionProvider").lower()


@dataclass(frozen=True, slots=True)
class ModelOutputs:
    """A model's output arrays by name, in the model's order, and the accelerator that ran it."""

    arrays: dict[str, Array]
    accelerator: str = CPU

    def write(self, target: Path, bytes_max: int) -> None:
        """Write the outputs to `target` as an .npz file.

        Raises:
            MeshError: "output-limit", before anything is written, if the file might exceed
                `bytes_max`.
        """
        size = sum(array.nbytes + _NPZ_BYTES_PER_ARRAY for array in self.arrays.values())
        if size > bytes_max:
            exact = sum(array.nbytes for array in self.arrays.values())
            message = f"the output is {exact} bytes of arrays; the limit is {bytes_max} as .npz"
            raise MeshError("output-limit", message)
        arrays.write(target, self.arrays)


def select_inputs(session: Any, arrays_by_name: dict[str, Array]) -> dict[str, Array]:
    """Return the arrays that the model has inputs for; an unnamed array fills the first gap.

    Other arrays are dropped, because a job stage also receives arrays that only later stages read.
    """
    needed = [node.name for node in session.get_inputs()]
    known = {*needed, *(node.name for node in session.get_overridable_initializers())}
    selected = {name: array for name, array in arrays_by_name.items() if name in known}
    missing = [name for name in needed if name not in selected]
    if "" in arrays_by_name and missing:
        selected[missing[0]] = arrays_by_name[""]
    # If no name matches, pass every array, so that onnxruntime's error lists the expected names.
    return arrays_by_name if needed and not selected else selected


def _session_options(threads: int, weights: Path | None, *, packed: bool) -> Any:
    """Return the options of a deterministic session, from the arguments of `load_session`."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = threads
    options.inter_op_num_threads = 1
    # Idle threads would otherwise spin, which costs almost half as much energy again.
    options.add_session_config_entry("session.intra_op.allow_spinning", "0")
    options.enable_cpu_mem_arena = False  # without an arena, memory is freed after each shard
    options.use_deterministic_compute = True
    options.log_severity_level = 4
    if not packed:
        options.add_session_config_entry("session.disable_prepacking", "1")
    if weights is not None:
        options.add_session_config_entry(
            "session.model_external_initializers_file_folder_path", str(weights)
        )
    return options


def load_session(
    model: bytes | Path,
    accelerator: str = CPU,
    *,
    packed: bool = True,
    weights: Path | None = None,
    threads: int = 1,
) -> Any:
    """Load an ONNX model into a deterministic onnxruntime session, by default with one thread.

    Args:
        model: The serialised model, or its path.
        accelerator: The short name of the execution provider to use.
        packed: Whether to prepack the weights, which runs faster but doubles the load time.
        weights: The folder with the model's external weights; by default the model's own. Weights
            outside that folder are never read.
        threads: The number of threads that one operator may use.

    Raises:
        MeshError: "bad-model" if the model is invalid, or "no-accelerator" if the accelerator
            cannot be used.
        MemoryError: If an allocation fails.
    """
    options = _session_options(threads, weights, packed=packed)
    known = _providers()
    # The operators that TensorRT lacks run on the next provider, which should also be the GPU.
    names = (accelerator, "cuda", CPU) if accelerator == "tensorrt" else (accelerator, CPU)
    providers = [known[name] for name in dict.fromkeys(names) if name in known]
    if "cuda" in names and "cuda" in known:
        _preload_cuda()
    try:
        session = onnxruntime.InferenceSession(model, options, providers=providers)
    except REFUSALS as error:
        _raise_if_memory(error)
        message = f"onnxruntime cannot load the model: {_one_line(error)}"
        raise MeshError("bad-model", message) from None
    if _accelerator_of(session.get_providers()[0]) != accelerator:  # it fell back silently
        message = (
            f"{accelerator!r} does not start on the node, whose onnxruntime has {', '.join(known)}"
        )
        raise MeshError("no-accelerator", message)
    session.disable_fallback()
    return session


@cache
def _preload_cuda() -> None:
    """Load the CUDA and cuDNN libraries that pip installs, which are not on the linker's path."""
    with redirect_stdout(sys.stderr):  # onnxruntime prints the libraries that it cannot find
        onnxruntime.preload_dlls()


def _as_arrays(name: str, value: object) -> dict[str, Array]:
    """Convert one model output to named arrays.

    A list of maps, as classifiers return, becomes a table and an array of its column names.
    """
    if isinstance(value, np.ndarray):
        # Strings arrive as objects. Fixed-width strings can be written without pickle.
        return {name: value.astype(np.str_) if value.dtype.kind == "O" else value}
    if isinstance(value, list) and value and isinstance(value[0], dict):
        columns = sorted(value[0])
        table = np.array([[row[column] for column in columns] for row in value], np.float32)
        return {name: table, name + arrays.COLUMNS: np.array(columns)}
    raise MeshError("bad-model", f"output {name!r} is a {type(value).__name__}, not an array")


def _raise_if_memory(error: Exception) -> None:
    if _NO_GPU_MEMORY.search(str(error)):
        raise limits.GpuMemoryError from None
    if limits.is_out_of_memory(str(error)):
        raise MemoryError from None


def _one_line(error: Exception) -> str:
    return " ".join(str(error).split())[:500]
