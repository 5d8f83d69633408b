"""Splits an ONNX model into stages for pipeline parallelism.

`split_model` cuts the model's topologically ordered list of operators (ONNX nodes) so that the
slowest stage is as fast as possible. A stage costs its arithmetic at speed 1 plus the transfer of
its inputs over a link. Each tensor goes directly from the stage that produces it to every stage
that reads it, so a stage may depend on several earlier ones. `read_graph` determines the inputs,
outputs and cost of each operator for given input shapes.
"""

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from itertools import accumulate, pairwise, zip_longest
from math import prod
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from meshd.host.jobfiles.onnx_weights import PackedModel, Proto, inspect_model, pack, read_model
from meshd.host.jobfiles.schema import FLOP_PER_S
from protocols.errors import InputError, MeshError

LINK_BYTES_PER_S = 25e9 / 8
"""Link rate assumed for transferring tensors between stages: a 25 Gb/s laser link."""

CUTS_MAX = 400
"""Maximum number of cut points that are compared when a model is split.

A model with more is divided into equal ranges, and only the cut that the fewest bytes cross is kept
from each.
"""

ANY_SHAPES: Mapping[str, Sequence[int]] = MappingProxyType({})
"""The default when input shapes are unknown: every dynamic dimension is taken to be 1."""


@dataclass(frozen=True, slots=True)
class StageModel:
    """One stage of a split model: its own ONNX model and the sources of its inputs."""

    packed: PackedModel
    takes: tuple[int, ...]
    """Indices of the earlier stages whose outputs this stage reads."""
    reads_input: bool
    """Whether this stage reads the job's input directly."""
    flop: float
    """Estimated number of arithmetic operations in one run of this stage."""


def split_model(
    path: Path, count: int, shapes: Mapping[str, Sequence[int]] = ANY_SHAPES
) -> list[StageModel]:
    """Split the ONNX model at `path` into `count` stages of balanced run time.

    Args:
        shapes: The shapes of the input arrays by name, for estimating costs. The name "" stands for
            the model's first input.

    Raises:
        InputError: "bad-model" if the model is invalid, or "too-many-stages" if it has too few cut
            points.
    """
    graph = read_graph(path, shapes)
    edges = _edges(graph, count)
    makers = {
        name: stage
        for stage, (begin, end) in enumerate(pairwise(edges))
        for names in graph.makes[begin:end]
        for name in names
    }
    return [_stage(graph, edges, index, makers) for index in range(count)]


def _edges(graph: ModelGraph, count: int) -> list[int]:
    """Return the `count + 1` operator indices that bound the stages.

    Dynamic programming minimizes the time of the slowest stage, then the total transfer time.
    """
    total = len(graph.reads)
    places = cut_tensors(graph)
    widths = [sum(graph.sizes.get(name, 0.0) for name in names) for names in places]
    legal = [p for p in range(1, graph.tail) if all(name in graph.types for name in places[p])]
    fused = _fused(graph)
    exact = [place for place in legal if fused.isdisjoint(places[place])]
    legal = exact if len(exact) >= count - 1 else legal
    cuts = [0, *_narrowest(legal, widths, total), total]
    if count > len(cuts) - 1:
        message = f"the model can be cut into {len(cuts) - 1} stages at most, not {count}"
        raise InputError("too-many-stages", message)
    work = [0.0, *accumulate(flop / FLOP_PER_S for flop in graph.flop)]
    fetch = [widths[cut] / LINK_BYTES_PER_S for cut in cuts]
    # best[j] is the best split that ends at cut j, as (slowest stage, total transfer time, cuts).
    impossible: tuple[float, float, list[int]] = (float("inf"), 0.0, [])
    best = [(0.0, 0.0, [0]), *[impossible] * (len(cuts) - 1)]
    for _ in range(count):
        longer = [impossible] * len(cuts)
        for j in range(1, len(cuts)):
            for i in range(j):
                slowest, fetched, edges = best[i]
                if edges:
                    seconds = work[cuts[j]] - work[cuts[i]] + fetch[i]
                    option = (max(slowest, seconds), fetched + fetch[i], [*edges, cuts[j]])
                    longer[j] = min(longer[j], option)
        best = longer
    return best[-1][2]


def cut_tensors(graph: ModelGraph) -> list[set[str]]:
    """Return, for each position between operators, the tensors that cross a cut made there."""
    made = {name: node for node, names in enumerate(graph.makes) for name in names}
    last_read = {name: node for node, names in enumerate(graph.reads) for name in names}
    places: list[set[str]] = [set() for _ in range(len(graph.reads) + 1)]
    for name, node in made.items():
        for place in range(node + 1, last_read.get(name, -1) + 1):
            places[place].add(name)
    return places


def _narrowest(legal: list[int], widths: list[float], total: int) -> list[int]:
    """Thin out cut points to at most `CUTS_MAX`, keeping the cheapest in each range of
    operators.
    """
    if len(legal) <= CUTS_MAX:
        return legal
    stretch = -(-total // CUTS_MAX)
    groups: dict[int, int] = {}
    for place in legal:
        kept = groups.setdefault(place // stretch, place)
        if widths[place] < widths[kept]:
            groups[place // stretch] = place
    return sorted(groups.values())


def _stage(graph: ModelGraph, edges: list[int], index: int, makers: dict[str, int]) -> StageModel:
    begin = edges[index]
    end = edges[index + 1]
    reads = dict.fromkeys(name for names in graph.reads[begin:end] for name in names)
    taken = [name for name in reads if makers.get(name, index) < index]
    # The first stage declares even unused inputs, because they must match the given arrays exactly.
    inputs = [name for name in graph.inputs if name in reads or index == 0]
    later = {name for names in graph.reads[end:] for name in names} | set(graph.outputs)
    outputs = [name for names in graph.makes[begin:end] for name in names if name in later]
    model = _model(graph, slice(begin, end), (*inputs, *taken), outputs)
    return StageModel(
        packed=pack(model),
        takes=tuple(sorted({makers[name] for name in taken})),
        reads_input=bool(inputs),
        flop=sum(graph.flop[begin:end]),
    )


def _model(graph: ModelGraph, part: slice, inputs: Sequence[str], outputs: Sequence[str]) -> Proto:
    """Return a copy of the model with only the operators in `part` and the weights they read."""
    from onnx import ModelProto, helper

    whole = graph.model
    model = ModelProto()
    model.CopyFrom(whole)
    del model.graph.node[:], model.graph.input[:], model.graph.output[:]
    del model.graph.value_info[:], model.graph.initializer[:]
    model.graph.node.extend(whole.graph.node[part])
    reads = {name for names in graph.reads[part] for name in names}
    model.graph.initializer.extend(t for t in whole.graph.initializer if t.name in reads)
    known = {value.name: value for value in (*whole.graph.input, *whole.graph.output)}
    for names, values in ((inputs, model.graph.input), (outputs, model.graph.output)):
        for name in names:
            kind = graph.types.get(name, 0)
            values.append(known.get(name) or helper.make_tensor_value_info(name, kind, None))
    return model


# --- the graph of a model -------------------------------------------------------------------------

_ORIGINAL = "/made"
"""Suffix for the original tensor of a model output, after an Identity copy takes over its name."""

_GRAPH = 5
"""The value of ONNX's `AttributeProto.AttributeType` for an attribute that holds one subgraph."""

_GRAPHS = 10
"""The value of ONNX's `AttributeProto.AttributeType` for an attribute with a list of subgraphs."""


@dataclass(frozen=True, slots=True)
class ModelGraph:
    """An ONNX model with the inputs, outputs and cost of each operator, in topological order."""

    model: Proto
    reads: tuple[tuple[str, ...], ...]
    """The tensors that each operator reads, including those read inside its loops and branches."""
    makes: tuple[tuple[str, ...], ...]
    """The tensors that each operator produces."""
    flop: tuple[float, ...]
    """The estimated number of arithmetic operations of each operator."""
    types: dict[str, int]
    """The ONNX element type of each tensor whose type could be inferred."""
    sizes: dict[str, float]
    """The size in bytes of each tensor whose type could be inferred."""

    @property
    def constants(self) -> frozenset[str]:
        return _constants(self.model.graph)

    @property
    def inputs(self) -> tuple[str, ...]:
        constants = self.constants
        names = (value.name for value in self.model.graph.input)
        return tuple(name for name in names if name not in constants)

    @property
    def tail(self) -> int:
        """Index of the first of the final operators that only copy the model's outputs.

        The model is never cut from there on, so that all outputs come from the last stage.
        """
        return len(self.reads) - len(self.outputs)

    @property
    def outputs(self) -> tuple[str, ...]:
        return tuple(value.name for value in self.model.graph.output)


def read_graph(path: Path, shapes: Mapping[str, Sequence[int]] = ANY_SHAPES) -> ModelGraph:
    """Load an ONNX model, prepare it for splitting, and estimate the cost of each operator.

    Args:
        shapes: The shapes of the input arrays by name. The name "" stands for the first input.

    Raises:
        InputError: "bad-model" if the model is invalid.
    """
    model = read_model(path)
    try:
        _prune(model.graph)
        _delay_weights(model.graph)
        _gather_outputs(model)
        tensors = _tensors(model, shapes)
    except MeshError as error:
        raise InputError(error.code, error.message) from None
    constants = _constants(model.graph)
    nodes = model.graph.node
    return ModelGraph(
        model=model,
        reads=tuple(tuple(dict.fromkeys(_reads(node))) for node in nodes),
        makes=tuple(tuple(filter(None, node.output)) for node in nodes),
        flop=tuple(_flop(node, tensors, constants) for node in nodes),
        types={name: tensor.kind for name, tensor in tensors.items()},
        sizes={name: tensor.size_bytes for name, tensor in tensors.items()},
    )


def _constants(graph: Proto) -> frozenset[str]:
    """Return the names of a graph's initializers (its weights), both dense and sparse."""
    sparse = (tensor.values.name for tensor in graph.sparse_initializer)
    return frozenset([*(tensor.name for tensor in graph.initializer), *sparse])


class _Tensor(NamedTuple):
    kind: int
    """The element type, as a value of ONNX's `TensorProto.DataType`."""
    shape: tuple[int, ...]
    """The tensor's dimensions, with 1 for any that depends on the data; () if unknown."""

    @property
    def size_bytes(self) -> float:
        from onnx import TensorProto, helper

        text = self.kind == TensorProto.STRING
        width = 8 if text else helper.tensor_dtype_to_np_dtype(self.kind).itemsize
        return float(width * prod(self.shape))


def _tensors(model: Proto, shapes: Mapping[str, Sequence[int]]) -> dict[str, _Tensor]:
    """Infer the type and shape of every tensor for the given input shapes, without a run.

    onnxruntime infers them if all input dimensions are fixed and every tensor is declared as an
    output. The shape inference of the onnx package is not used, because it fails on transformers
    that compute the shapes of their attention heads.
    """
    from onnx import ModelProto, TensorProto, ValueInfoProto

    probe = ModelProto()
    probe.CopyFrom(model)
    graph = probe.graph
    _fix_sizes(graph, shapes)
    made = [name for node in graph.node for name in node.output if name]
    del graph.output[:], graph.value_info[:]
    graph.output.extend(ValueInfoProto(name=name) for name in made)
    session = inspect_model(probe)
    tensors = {
        tensor.name: _Tensor(tensor.data_type, (*tensor.dims,)) for tensor in graph.initializer
    }
    kinds = dict(TensorProto.DataType.items())
    for value in (*session.get_inputs(), *session.get_outputs()):
        kind = kinds.get(value.type.removeprefix("tensor(").removesuffix(")").upper())
        if kind is not None:  # skip values that are not tensors, such as sequences
            sizes = (size if isinstance(size, int) else 1 for size in value.shape)
            tensors[value.name] = _Tensor(kind, (*sizes,))
    return tensors


def _fix_sizes(graph: Proto, shapes: Mapping[str, Sequence[int]]) -> None:
    """Set each dynamic dimension of the graph's inputs to its size in `shapes`, or else to 1."""
    constants = _constants(graph)
    inputs = [value for value in graph.input if value.name not in constants]
    for index, value in enumerate(inputs):
        sizes = shapes.get(value.name) or (shapes.get("", ()) if index == 0 else ())
        for dim, size in zip_longest(value.type.tensor_type.shape.dim, sizes):
            if dim is not None and not dim.dim_value:
                dim.dim_value = size or 1


def _gather_outputs(model: Proto) -> None:
    """Append an Identity operator for each model output, so that the last stage produces them all.

    An output that is computed early then reaches the last stage like any other tensor. A map cannot
    be copied, so its ZipMap operator is moved to the end instead.
    """
    from onnx import helper

    graph = model.graph
    constants = {value.name for value in (*graph.input, *graph.initializer)}
    for name in [value.name for value in graph.output]:
        if name in constants:
            raise InputError("bad-model", f"output {name!r} is just an input or a weight")
        maps = [node for node in graph.node if node.op_type == "ZipMap" and name in node.output]
        if maps:
            graph.node.append(maps[0])
            graph.node.remove(maps[0])
        else:
            _rename(graph.node, name, name + _ORIGINAL)
            graph.node.append(helper.make_node("Identity", [name + _ORIGINAL], [name]))
    if all(opset.domain not in ("", "ai.onnx") for opset in model.opset_import):
        model.opset_import.add(domain="", version=13)


def _delay_weights(graph: Proto) -> None:
    """Move each DequantizeLinear operator to just before the first operator that reads it.

    Quantization tools put these operators at the start of the graph for all weights, so the first
    stage would otherwise send every weight to the other stages.
    """
    delayed: dict[str, Proto] = {}
    nodes = []
    for node in graph.node:
        nodes += [delayed.pop(name) for name in _reads(node) if name in delayed]
        if node.op_type == "DequantizeLinear":
            delayed[node.output[0]] = node
        else:
            nodes.append(node)
    del graph.node[:]
    graph.node.extend([*nodes, *delayed.values()])


def _fused(graph: ModelGraph) -> set[str]:
    """Return the tensors inside fusable quantized operators, where a cut would change rounding."""
    nodes = graph.model.graph.node
    before = {node.input[0] for node in nodes if node.op_type == "QuantizeLinear"}
    return before | {node.output[0] for node in nodes if node.op_type == "DequantizeLinear"}


def _rename(nodes: Proto, old: str, new: str) -> None:
    for node in nodes:
        for names in (node.input, node.output):
            names[:] = [new if name == old else name for name in names]
        for body in _bodies(node):
            _rename(body.node, old, new)
            for value in body.output:
                value.name = new if value.name == old else value.name


def _bodies(node: Proto) -> list[Proto]:
    """Return the subgraphs of a control flow operator, such as a loop or a branch."""
    graphs = []
    for attribute in node.attribute:
        graphs += [attribute.g] if attribute.type == _GRAPH else []
        graphs += [*attribute.graphs] if attribute.type == _GRAPHS else []
    return graphs


def _prune(graph: Proto) -> None:
    """Remove the operators on which no output of the model depends."""
    needed = {value.name for value in graph.output}
    kept = []
    for node in reversed(graph.node):
        if needed & set(node.output):
            needed |= set(_reads(node))
            kept.append(node)
    del graph.node[:]
    graph.node.extend(reversed(kept))


def _reads(node: Proto) -> list[str]:
    names = [name for name in node.input if name]
    for body in _bodies(node):
        local = {value.name for value in (*body.input, *body.initializer)}
        for inner in body.node:
            names += [name for name in _reads(inner) if name not in local]
            local |= set(inner.output)
        names += [value.name for value in body.output if value.name not in local]
    return names


_PRODUCTS = frozenset({"MatMul", "Gemm", "MatMulInteger", "QLinearMatMul", "MatMulNBits", "QGemm"})
"""The ONNX operators whose cost is estimated as a matrix multiplication."""

_CONVOLUTIONS = {"Conv": 1, "ConvTranspose": 1, "ConvInteger": 1, "QLinearConv": 3}
"""The ONNX convolution operators, each with the index of the input that holds its weights."""
_RECURRENT = frozenset({"LSTM", "GRU", "RNN"})
"""The ONNX operators whose cost is estimated as a recurrent layer."""


def _flop(node: Proto, tensors: Mapping[str, _Tensor], constants: Set[str]) -> float:
    """Estimate the number of arithmetic operations of an ONNX operator.

    Multiplications and additions are counted for matrix products, convolutions and recurrent
    layers. Any other operator counts one operation per element.
    """

    def shape(name: str) -> tuple[int, ...]:
        return (tensors[name].shape if name in tensors else ()) or (1,)

    kind: str = node.op_type
    made = float(sum(prod(shape(name)) for name in node.output if name))
    weights = float(sum(prod(shape(name)) for name in node.input if name in constants))
    if kind in _PRODUCTS:
        across = {attribute.name: attribute.i for attribute in node.attribute}.get("transA", 0)
        first = shape(node.input[0])
        return 2 * max(made * first[0 if across else -1], weights)
    if kind in _CONVOLUTIONS:
        kernel = shape(node.input[_CONVOLUTIONS[kind]])
        moved = float(prod(shape(node.input[0]))) if kind == "ConvTranspose" else made
        return 2 * max(moved * prod(kernel[1:]), weights)  # every weight is used at least once
    if kind in _RECURRENT:
        steps = prod(shape(node.input[0])[:2])  # sequence length times batch size
        return 2.0 * steps * sum(prod(shape(name)) for name in node.input[1:3])
    # Weights are left out: an embedding lookup reads only as many elements as it produces.
    read = (prod(shape(name)) for name in node.input if name and name not in constants)
    return max(made, float(max(read, default=0)))
