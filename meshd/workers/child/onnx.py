"""ONNX models on one CPU thread or an accelerator: loaded once, the same output for one input."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from meshd.workers.child import arrays, limits
from meshd.workers.child.arrays import Array
from meshd.workers.child.model_cache import ModelCache
from meshd.workers.child.onnx_runtime import bindings, onnxruntime
from protocols.errors import MeshError
from protocols.features import best_first
from protocols.jobspec import ANY_ACCELERATOR, CPU

_NPZ_BYTES_PER_ARRAY = 1024
"""More than the headers of one array in an .npz take, unless its name is very long."""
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


class OnnxRunner:
    """Keeps the models used last loaded."""

    def __init__(self) -> None:
        self._sessions: ModelCache[Any] = ModelCache()

    def run(
        self,
        key: Hashable,
        model_file: Callable[[], Path],
        sources: Sequence[Path],
        accelerators: tuple[str, ...] = (CPU,),
    ) -> ModelOutputs:
        """Run a model on those arrays of its inputs that it names, on the first accelerator that
        loads it.

        Raises MeshError "bad-model", "no-accelerator" or "bad-input", and MemoryError.
        """
        arrays_by_name = arrays.concatenate([arrays.read(source) for source in sources])
        session = self._session(key, model_file, accelerators)
        outputs = run_session(session, select_inputs(session, arrays_by_name))
        return ModelOutputs(outputs, _accelerator_of(session.get_providers()[0]))

    def _session(
        self, key: Hashable, model_file: Callable[[], Path], accelerators: tuple[str, ...]
    ) -> Any:
        session = self._sessions.get((key, accelerators))
        if session is None:
            model = model_file()
            session = first_session(model, accelerators)
            size = sum(file.stat().st_size for file in model.parent.rglob("*"))
            self._sessions.keep((key, accelerators), session, size)
        return session


def run_session(session: Any, feed: dict[str, Array]) -> dict[str, Array]:
    """The outputs by name. Raises MeshError "bad-input" or "bad-model", and MemoryError."""
    try:
        values = session.run(None, feed)
    except REFUSALS as error:
        _raise_if_memory(error)
        # Mostly a name, type or shape the model does not take; the message says which.
        message = f"the model cannot run on this input: {_one_line(error)}"
        raise MeshError("bad-input", message) from None
    outputs: dict[str, Array] = {}
    for output, value in zip(session.get_outputs(), values, strict=True):
        outputs |= _as_arrays(output.name, value)
    return outputs


def first_session(model: Path, accelerators: Sequence[str]) -> Any:
    for accelerator in accelerators[:-1]:
        with suppress(MeshError):
            return load_session(model, accelerator)
    return load_session(model, accelerators[-1])


def choose_accelerators(wanted: str, offered: Sequence[str]) -> tuple[str, ...]:
    """Those to try for a job, in order."""
    return (*best_first(offered), CPU) if wanted == ANY_ACCELERATOR else (wanted,)


def working_accelerators() -> list[str]:
    """Those that load a model here: a build lists its providers also without their devices."""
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
    """Those of this build by their short names. Azure's is a client of web services: left out."""
    available = onnxruntime.get_available_providers()
    return {_accelerator_of(name): name for name in available if not name.startswith("Azure")}


def _accelerator_of(provider: str) -> str:
    return provider.removesuffix("ExecutionProvider").lower()


@dataclass(frozen=True, slots=True)
class ModelOutputs:
    """The outputs of a model by name, in the model's order."""

    arrays: dict[str, Array]
    accelerator: str = CPU

    def write(self, target: Path, bytes_max: int) -> None:
        """Write an .npz. Raises MeshError "output-limit" before it writes too much."""
        size = sum(array.nbytes + _NPZ_BYTES_PER_ARRAY for array in self.arrays.values())
        if size > bytes_max:
            exact = sum(array.nbytes for array in self.arrays.values())
            message = f"the output is {exact} bytes of arrays; the limit is {bytes_max} as .npz"
            raise MeshError("output-limit", message)
        arrays.write(target, self.arrays)


def select_inputs(session: Any, arrays_by_name: dict[str, Array]) -> dict[str, Array]:
    """The arrays that a model names; an array without a name becomes its first missing input.

    Others are left out: a stage also receives arrays that only later stages read.
    """
    needed = [node.name for node in session.get_inputs()]
    known = {*needed, *(node.name for node in session.get_overridable_initializers())}
    selected = {name: array for name, array in arrays_by_name.items() if name in known}
    missing = [name for name in needed if name not in selected]
    if "" in arrays_by_name and missing:
        selected[missing[0]] = arrays_by_name[""]
    # Where no name fits, the error of the model lists its names.
    return arrays_by_name if needed and not selected else selected


def load_session(
    model: bytes | Path, accelerator: str = CPU, *, packed: bool = True, weights: Path | None = None
) -> Any:
    """A session of onnxruntime. Raises MeshError "bad-model" or "no-accelerator".

    Packed weights run faster and take twice as long to load. External weights are read below the
    model's folder, or below `weights`, and nowhere else.
    """
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    options.inter_op_num_threads = 1
    options.enable_cpu_mem_arena = False  # memory is freed when a shard ends
    options.use_deterministic_compute = True
    options.log_severity_level = 4
    if not packed:
        options.add_session_config_entry("session.disable_prepacking", "1")
    if weights is not None:
        options.add_session_config_entry(
            "session.model_external_initializers_file_folder_path", str(weights)
        )
    known = _providers()
    providers = [known[name] for name in dict.fromkeys((accelerator, CPU)) if name in known]
    try:
        session = onnxruntime.InferenceSession(model, options, providers=providers)
    except REFUSALS as error:
        _raise_if_memory(error)
        message = f"onnxruntime does not take the model: {_one_line(error)}"
        raise MeshError("bad-model", message) from None
    if _accelerator_of(session.get_providers()[0]) != accelerator:  # it falls back by itself
        message = (
            f"{accelerator!r} does not start on the node, whose onnxruntime has {', '.join(known)}"
        )
        raise MeshError("no-accelerator", message)
    session.disable_fallback()
    return session


def _as_arrays(name: str, value: object) -> dict[str, Array]:
    """An output. A map for each row, as classifiers give, is a table and its column names."""
    if isinstance(value, np.ndarray):
        # Text comes as objects; as fixed-width text it is written without pickle.
        return {name: value.astype(np.str_) if value.dtype.kind == "O" else value}
    if isinstance(value, list) and value and isinstance(value[0], dict):
        columns = sorted(value[0])
        table = np.array([[row[column] for column in columns] for row in value], np.float32)
        return {name: table, name + arrays.COLUMNS: np.array(columns)}
    raise MeshError("bad-model", f"output {name!r} is a {type(value).__name__}, not an array")


def _raise_if_memory(error: Exception) -> None:
    if limits.is_out_of_memory(str(error)):
        raise MemoryError from None


def _one_line(error: Exception) -> str:
    return " ".join(str(error).split())[:500]
