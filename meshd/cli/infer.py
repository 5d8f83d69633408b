"""`meshd infer`: asks a served model, once or with a stream of frames."""

from __future__ import annotations

import statistics
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer

from meshd.adapters.terminal import print_bytes, print_json, print_line, print_status, print_warning
from meshd.adapters.user_files import read_user_text
from meshd.cli.model import Name
from meshd.cli.output import FAILED, Home, Json, format_count, write_file
from meshd.client.connection import Client, served_path
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.client.inference import Answer

VALUES_SHOWN = 4
TIMES_MAX = 100_000
"""The summary has the percentiles of so many last frames."""

Input = Annotated[
    Path | None, typer.Option("--input", help="An .npy, .npz or .json file; or a prompt's text.")
]
Stream = Annotated[
    bool,
    typer.Option("--stream", help="Each row is a frame; without --input, each array on stdin."),
]
Rate = Annotated[float, typer.Option("--rate", min=0, help="Frames a second; 0: as they come.")]
Latest = Annotated[bool, typer.Option("--latest", help="Skip frames to answer the newest.")]
Window = Annotated[
    int | None, typer.Option("--window", min=1, max=64, help="Frames under way [8; --latest: 1].")
]
Output = Annotated[
    Path | None, typer.Option("--output", "-o", help="Write all outputs: .npz, .json or .csv.")
]
Prompt = Annotated[str | None, typer.Option("--prompt", help="What a language model is asked.")]
Tokens = Annotated[int, typer.Option("--max-tokens", min=1, help="Of its answer.")]
Temperature = Annotated[
    float, typer.Option("--temperature", min=0, max=2, help="0: always its likeliest token.")
]


def infer(
    model: Name,
    input_: Input = None,
    stream: Stream = False,
    rate: Rate = 0.0,
    latest: Latest = False,
    window: Window = None,
    output: Output = None,
    prompt: Prompt = None,
    max_tokens: Tokens = 256,
    temperature: Temperature = 0.0,
    home: Home = None,
    json: Json = False,
) -> None:
    """Ask a served model: with arrays, a stream of them, or a prompt.

    Answers come in the order of the frames, and none is lost when satellites change. On stdin,
    frames are lines of JSON, or .npy arrays one after another.

    Example: meshd infer digits --input images.npy --stream --rate 10
    """
    client = Client(home)
    if client.get(served_path(model))["kind"] == "chat":
        if (prompt is None) == (input_ is None) or output or rate or latest:
            raise InputError(
                "usage", f"{model} is a language model: give --prompt or --input alone"
            )
        text = prompt if input_ is None else read_user_text(input_)
        return _chat(client, model, text or "", max_tokens, temperature, json)
    if prompt is not None or not (input_ or stream):
        raise InputError("usage", f"{model} takes arrays: give --input FILE, or --stream for stdin")
    if output is not None and output.suffix.lower() not in (".npz", ".json", ".csv"):
        raise InputError("usage", f"{output} must end in .npz, .json or .csv")
    from meshd.cli.frame_sources import frames_of  # with NumPy
    from meshd.client import Mesh

    frames = _paced(frames_of(input_, rows=stream), rate)
    answers = Mesh(home).infer(model, frames, window=window, latest=latest)
    _show(answers, output, json, is_stream=stream)


def _paced(frames: Iterable[Any], rate_hz: float) -> Iterator[Any]:
    """As a camera: a frame that is late does not make the next ones early."""
    due = time.monotonic()
    for frame in frames:
        if rate_hz:
            time.sleep(max(0.0, due - time.monotonic()))
            due = max(due + 1 / rate_hz, time.monotonic())
        yield frame


class _Tally:
    """What a stream has come to."""

    def __init__(self) -> None:
        self.refused: Counter[str] = Counter()
        self._answered = self._skipped = 0
        self._times: deque[tuple[float, float]] = deque(maxlen=TIMES_MAX)
        self._gaps_ms: list[float] = []

    def add(self, answer: Answer) -> None:
        self._skipped += answer.skipped
        if answer.gap_ms is not None:
            self._gaps_ms.append(answer.gap_ms)
            print_status(f"hand-over to {answer.node}: a gap of {answer.gap_ms:.1f} ms")
        if answer.error is None:
            self._answered += 1
            self._times.append((answer.round_trip_ms, answer.overhead_ms - answer.queue_ms))
            return
        if not self.refused[answer.error.code]:
            print_warning(f"frame {answer.number}: {answer.error.message} [{answer.error.code}]")
        self.refused[answer.error.code] += 1

    def summary(self) -> str:
        parts = [f"{format_count(self._answered, 'frame')} answered"]
        parts += [f"{self._skipped} skipped"] * bool(self._skipped)
        parts += [f"{count} refused ({code})" for code, count in self.refused.items()]
        if self._times:
            whole_ms, own_ms = map(statistics.median, zip(*self._times, strict=True))
            parts.append(f"median round trip {whole_ms:.1f} ms ({own_ms:.1f} ms of software)")
        longest = f", the longest gap {max(self._gaps_ms):.1f} ms" if self._gaps_ms else ""
        return ", ".join([*parts, format_count(len(self._gaps_ms), "hand-over") + longest])


def _show(answers: Iterable[Answer], output: Path | None, json: bool, *, is_stream: bool) -> None:
    tally = _Tally()
    kept = list[dict[str, Any]]()
    try:
        for answer in answers:
            if answer.error is not None and not is_stream:
                raise answer.error
            tally.add(answer)
            if json:
                print_json(_as_json(answer, with_outputs=output is None))
            elif answer.error is None and (output is None or not is_stream):
                shown = "  ".join(_brief(*each) for each in answer.outputs.items())
                print_line(
                    f"{answer.number}  {answer.node}  {answer.round_trip_ms:.1f} ms  {shown}"
                )
            if output is not None and answer.error is None:
                kept.append(answer.outputs)
    except KeyboardInterrupt:
        _finish(tally, kept, output, is_stream=is_stream)
        raise
    _finish(tally, kept, output, is_stream=is_stream)
    if tally.refused:
        raise typer.Exit(FAILED)


def _finish(
    tally: _Tally, kept: list[dict[str, Any]], output: Path | None, *, is_stream: bool
) -> None:
    from meshd.cli.array_formats import format_outputs
    from meshd.cli.frame_sources import as_npz

    if is_stream:
        print_status(tally.summary())
    if output is not None and kept:
        write_file(output, format_outputs(map(as_npz, kept), output.suffix.lower()))


def _as_json(answer: Answer, *, with_outputs: bool) -> dict[str, Any]:
    times = ("round_trip_ms", "light_ms", "queue_ms", "compute_ms", "gap_ms")
    row = {name: getattr(answer, name) for name in ("number", "node", "skipped", *times)}
    if answer.error is not None:
        return row | {"error": {"code": answer.error.code, "message": answer.error.message}}
    arrays = answer.outputs.items() if with_outputs else ()
    return row | {"outputs": {name: array.tolist() for name, array in arrays}}


def _brief(name: str, array: Any) -> str:
    """A few values; of a row of scores the highest; else its shape."""
    if array.size <= VALUES_SHOWN:
        values = (f"{v:.4g}" if isinstance(v, float) else str(v) for v in array.ravel().tolist())
        return f"{name}={','.join(values)}"
    if array.size == array.shape[-1] and array.dtype.kind == "f":
        return f"{name}[{array.argmax()}]={array.max():.3f}"
    return f"{name}: {' x '.join(map(str, array.shape))} {array.dtype}"


def _chat(
    client: Client, model: str, prompt: str, tokens_max: int, temperature: float, json: bool
) -> None:
    request: dict[str, Any] = {"model": model, "messages": [{"role": "user", "content": prompt}]}
    request |= {"max_tokens": tokens_max, "temperature": temperature}
    if json:
        return print_json(client.post("/v1/chat/completions", **request))
    for data in client.server_events("/v1/chat/completions", **request, stream=True):
        chunk = msgspec.json.decode(data)
        if "error" in chunk:
            print_bytes(b"\n")
            raise MeshError(chunk["error"]["code"], chunk["error"]["message"])
        print_bytes(chunk["choices"][0]["delta"].get("content", "").encode())
        if reason := chunk["choices"][0]["finish_reason"]:
            print_bytes(b"\n")
            cut = ["the answer was cut at --max-tokens, or at the model's context"]
            return print_status(*speed_lines(chunk["meshd"]), *cut * (reason == "length"))
    raise MeshError("daemon-gone", "the daemon ended before the answer")


def speed_lines(speed: dict[str, Any]) -> Iterator[str]:
    """How an answer went, beside its bound."""
    yield f"{' > '.join(speed['route'])}: the first token after {speed['first_token_ms']:,.0f} ms"
    if rate := speed["tokens_per_s"]:
        bound = speed["bound_tokens_per_s"]
        causes = f"{speed['compute_ms']:.1f} ms of compute and {speed['light_ms']:.1f} ms of light"
        yield f"{rate:.1f} tokens/s, {rate / bound:.0%} of the {bound:.1f} that {causes} allow"
    if speed["hand_overs"]:
        longest = f"the longest gap {speed['gap_ms_max']:,.0f} ms"
        yield f"{format_count(speed['hand_overs'], 'hand-over')}, {longest}"
