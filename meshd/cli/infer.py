"""The `meshd model infer` command, which sends requests to a served model."""

from __future__ import annotations

import io
import signal
import statistics
import tempfile
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click
import msgspec

from meshd.base.options import Option
from meshd.cli.model import Name
from meshd.cli.out_option import is_stdout
from meshd.cli.output import FAILED, Home, Json, format_count, format_ms
from meshd.client.connection import Client, served_path
from meshd.host.adapters import output_file
from meshd.host.adapters.terminal import (
    print_bytes,
    print_json,
    print_line,
    print_status,
    print_warning,
)
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import MALFORMED, InputError, MeshError

if TYPE_CHECKING:
    from meshd.cli.array_formats import SpooledOutputs
    from meshd.client.inference import Answer

VALUES_SHOWN = 4
"""Maximum number of values in an output array that is printed in full."""

TIMES_MAX = 100_000
"""Number of most recent frames whose timings are kept for the medians in the summary."""

PROMPT_BYTES_MAX = 32 << 20
"""Maximum size of a file with a prompt. No daemon accepts a larger request."""

FRAME = "frame"
"""Name of the array in a stream's `--out` file that holds the frame number of each row."""

Input = Annotated[
    Path | None,
    Option(
        "--input",
        help="Input file: arrays as .npy, .npz or .json, or a text file with the prompt for a "
        "language model.",
    ),
]
Stream = Annotated[
    bool,
    Option(
        "--stream",
        help="Send each row of --input as a separate request (a frame). Without --input, read "
        "the frames from stdin.",
    ),
]
Rate = Annotated[
    float,
    Option(
        "--rate",
        min=0,
        help="Frames to send per second with --stream; 0 sends them as soon as they are read.",
    ),
]
Latest = Annotated[
    bool,
    Option(
        "--latest",
        help="Drop waiting frames in favour of the newest one when the model cannot keep up.",
    ),
]
Window = Annotated[
    int | None,
    Option(
        "--window",
        min=1,
        max=64,
        help="Maximum number of frames in flight (sent but not yet answered). Default: 8, or 1 "
        "with --latest.",
    ),
]
Output = Annotated[
    str | None,
    Option(
        "--out",
        "-o",
        help="Write the outputs of all frames to this .npz, .json or .csv file. With --stream, it "
        "also has the frame number of each row, and is written even if the stream fails. "
        "Give - for stdout, which gets the .npz file.",
    ),
]
Prompt = Annotated[
    str | None, Option("--prompt", help="Prompt for a language model, or a text to embed.")
]
Tokens = Annotated[
    int,
    Option(
        "--max-tokens", min=1, help="Maximum number of tokens that a language model may generate."
    ),
]
Temperature = Annotated[
    float,
    Option(
        "--temperature",
        min=0,
        max=2,
        help="Sampling temperature of a language model; 0 always picks the most likely token.",
    ),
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
    """Send input or a prompt to a served model.

    An ONNX model takes arrays, either as one request or as a stream of requests called frames. On
    stdin, frames are JSON lines or concatenated .npy arrays. Responses are printed in the order of
    the frames, and none is lost in a handover between satellites. A language model takes a prompt,
    and so does your own server if it has OpenAI's chat completions. An embedding model takes one
    text in the same way.

    Example: meshd model infer digits --input images.npy --stream --rate 10
    """
    client = Client(home)
    if (kind := client.get(served_path(model))["kind"]) != "onnx":
        if (prompt is None) == (input_ is None) or output or rate or latest:
            names = {"chat": "a language model", "server": "a server"}
            what = names.get(kind, "an embedding model")
            message = f"{model} is {what}: give either --prompt or --input"
            raise InputError("usage", f"{message}, and none of --out, --rate and --latest")
        text = prompt if input_ is None else read_user_text(input_, PROMPT_BYTES_MAX)
        if kind == "embedding":
            return _embed(client, model, text or "", json, is_stream=stream)
        with _blaming_server(model) if kind == "server" else nullcontext():
            return _chat(client, model, text or "", max_tokens, temperature, json)
    if prompt is not None or not (input_ or stream):
        raise InputError("usage", f"{model} takes arrays: give --input FILE, or --stream for stdin")
    if output is not None and not is_stdout(output, json=json, binary=True):
        _check_ending(Path(output))
    from meshd.cli.array_formats import SpooledOutputs  # imports NumPy
    from meshd.cli.frame_sources import frames_of
    from meshd.client import Mesh

    if stream and output is not None:  # A supervisor stops a stream with SIGTERM.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
    frames = _paced(frames_of(input_, rows=stream), rate)
    answers = Mesh(home).infer(model, frames, window=window, latest=latest)
    with tempfile.TemporaryFile() if output else io.BytesIO() as file:
        _show(answers, SpooledOutputs(file), output, json, is_stream=stream)


def _paced(frames: Iterable[Any], rate_hz: float) -> Iterator[Any]:
    """Yield frames at no more than `rate_hz` per second, or without delay if it is 0.

    Like a camera, this does not send a burst of frames to catch up after a delay.
    """
    due = time.monotonic()
    for frame in frames:
        if rate_hz:
            time.sleep(max(0.0, due - time.monotonic()))
            due = max(due + 1 / rate_hz, time.monotonic())
        yield frame


class _Tally:
    """Running statistics of a stream of frames: responses, refusals, timings and handovers."""

    def __init__(self) -> None:
        self.refused: Counter[str] = Counter()
        self._answered = self._skipped = 0
        self._times: deque[tuple[float, float]] = deque(maxlen=TIMES_MAX)
        self._gaps_ms: list[float] = []

    def add(self, answer: Answer) -> None:
        """Count a response, and report a handover or the first refusal with each error code."""
        self._skipped += answer.skipped
        if answer.gap_ms is not None:
            self._gaps_ms.append(answer.gap_ms)
            print_status(f"hand-over to {answer.node}: a gap of {format_ms(answer.gap_ms, 1)}")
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
            software = f"{format_ms(own_ms, 1)} of software"
            parts.append(f"median round trip {format_ms(whole_ms, 1)} ({software})")
        longest = f", the longest gap {format_ms(max(self._gaps_ms), 1)}" if self._gaps_ms else ""
        return ", ".join([*parts, format_count(len(self._gaps_ms), "hand-over") + longest])


def _show(
    answers: Iterable[Answer],
    kept: SpooledOutputs,
    output: str | None,
    json: bool,
    *,
    is_stream: bool,
) -> None:
    """Print or collect each response, and exit with a failure code if a frame was refused."""
    tally = _Tally()
    try:
        for answer in answers:
            if answer.error is not None and not is_stream:
                raise answer.error
            tally.add(answer)
            if json:
                print_json(_as_json(answer, with_outputs=output is None))
            elif answer.error is None and (output is None or not (is_stream or is_stdout(output))):
                shown = "  ".join(_brief(*each) for each in answer.outputs.items())
                print_line(
                    f"{answer.number}  {answer.node}  {format_ms(answer.round_trip_ms, 1)}  {shown}"
                )
            if output is not None and answer.error is None:
                kept.append(_numbered(answer) if is_stream else answer.outputs)
    except BaseException:
        try:
            _finish(tally, kept, output, is_stream=is_stream)
        except MeshError as error:  # Do not hide the error that ended the stream.
            print_warning(f"{output} was not written: {error.message} [{error.code}]")
        raise
    _finish(tally, kept, output, is_stream=is_stream)
    if tally.refused:
        raise click.exceptions.Exit(FAILED)


def _check_ending(path: Path) -> None:
    """Refuse a file whose name does not give its format. A pipe or device gets NPZ by default."""
    if path.suffix.lower() not in (".npz", ".json", ".csv") and not output_file.is_stream(path):
        raise InputError("usage", f"{path} must end in .npz, .json or .csv")


def _numbered(answer: Answer) -> dict[str, Any]:
    """Return the outputs of a frame, with an array that gives the frame's number for each row.

    If the outputs have different numbers of rows, the number appears once. If the model has an
    output called "frame", underscores are put before that name until it is unique.
    """
    import numpy as np

    from meshd.host.workers.child.arrays import COLUMNS

    outputs = answer.outputs
    headings = {name + COLUMNS for name in outputs}
    rows = {len(np.atleast_1d(array)) for name, array in outputs.items() if name not in headings}
    name = FRAME
    while name in outputs:
        name = f"_{name}"
    return outputs | {name: np.full(rows.pop() if len(rows) == 1 else 1, answer.number)}


def _finish(tally: _Tally, kept: SpooledOutputs, output: str | None, *, is_stream: bool) -> None:
    """Print the summary of a stream, and write the collected outputs to the `--out` file."""
    from meshd.cli.array_formats import format_outputs

    if is_stream:
        print_status(tally.summary())
    if is_stdout(output) and kept:
        for chunk in format_outputs(kept, ".npz"):
            print_bytes(chunk)
    elif output is not None and kept:
        path = Path(output)
        output_file.write_file(path, format_outputs(kept, path.suffix.lower()))
        if is_stream:
            print_status(f"{output} has the outputs of {format_count(len(kept), 'frame')}")
    elif output is not None and is_stream:
        print_warning(f"{output} was not written, because no frame was answered")


def _as_json(answer: Answer, *, with_outputs: bool) -> dict[str, Any]:
    times = ("round_trip_ms", "light_ms", "queue_ms", "compute_ms", "gap_ms")
    row = {name: getattr(answer, name) for name in ("number", "node", "skipped", *times)}
    if answer.error is not None:
        return row | {"error": {"code": answer.error.code, "message": answer.error.message}}
    arrays = answer.outputs.items() if with_outputs else ()
    return row | {"outputs": {name: array.tolist() for name, array in arrays}}


def _brief(name: str, array: Any) -> str:
    """Summarise an output array for one line of the terminal.

    A small array is shown in full, a row of scores by its highest value and that value's index, and
    any other array by its shape and type.
    """
    if array.size <= VALUES_SHOWN:
        values = (f"{v:.4g}" if isinstance(v, float) else str(v) for v in array.ravel().tolist())
        return f"{name}={','.join(values)}"
    if array.size == array.shape[-1] and array.dtype.kind == "f":
        return f"{name}[{array.argmax()}]={array.max():.3f}"
    return f"{name}: {' x '.join(map(str, array.shape))} {array.dtype}"


def _embed(client: Client, model: str, text: str, json: bool, *, is_stream: bool) -> None:
    """Print the embedding of a text as a JSON array, or with `json` the whole response."""
    if is_stream:
        raise InputError("usage", f"{model} embeds one text; for many texts, use /v1/embeddings")
    answer = client.post("/v1/embeddings", model=model, input=text)
    if json:
        return print_json(answer)
    print_line(msgspec.json.encode(answer["data"][0]["embedding"]).decode())


@contextmanager
def _blaming_server(model: str) -> Iterator[None]:
    """Explain an answer of a user's server that does not follow OpenAI's protocol."""
    try:
        yield
    except (MeshError, LookupError, TypeError, *MALFORMED) as error:
        if isinstance(error, MeshError) and error.code not in ("bad-answer", "daemon-gone"):
            raise
        message = f"{model} gave no whole answer to OpenAI's POST /v1/chat/completions"
        advice = f"see `meshd model logs {model}`, or call its own paths below /models/{model}/"
        raise MeshError("bad-answer", f"{message}; {advice}") from None


def _chat(
    client: Client, model: str, prompt: str, tokens_max: int, temperature: float, json: bool
) -> None:
    """Send a prompt to a language model, and print the response as it is generated."""
    request: dict[str, Any] = {"model": model, "messages": [{"role": "user", "content": prompt}]}
    request |= {"max_tokens": tokens_max, "temperature": temperature}
    if json:
        return print_json(client.post("/v1/chat/completions", **request))
    for data in client.server_events("/v1/chat/completions", **request, stream=True):
        if data.strip() == b"[DONE]":  # A user's server need not give a reason.
            return print_bytes(b"\n")
        chunk = msgspec.json.decode(data)
        if "error" in chunk:
            print_bytes(b"\n")
            raise MeshError(chunk["error"]["code"], chunk["error"]["message"])
        choice = chunk["choices"][0] if chunk["choices"] else {"delta": {}}
        print_bytes((choice["delta"].get("content") or "").encode())
        if reason := choice.get("finish_reason"):
            print_bytes(b"\n")
            speed = speed_lines(chunk["meshd"]) if "meshd" in chunk else ()
            cut = ["the answer was cut off at --max-tokens or at the model's context length"]
            return print_status(*speed, *cut * (reason == "length"))
    raise MeshError("daemon-gone", "the daemon stopped before the answer was complete")


def speed_lines(speed: dict[str, Any]) -> Iterator[str]:
    """Yield lines that describe the latency, token rate and handovers of a chat response.

    The token rate is compared with the upper bound set by compute time and light travel time.
    """
    first_token = format_ms(speed["first_token_ms"], 0)
    yield f"{' > '.join(speed['route'])}: the first token after {first_token}"
    if rate := speed["tokens_per_s"]:
        bound = speed["bound_tokens_per_s"]
        causes = f"{speed['compute_ms']:.1f} ms of compute and {speed['light_ms']:.1f} ms of light"
        yield f"{rate:.1f} tokens/s, {rate / bound:.0%} of the {bound:.1f} that {causes} allow"
    if speed["hand_overs"]:
        longest = f"the longest gap {format_ms(speed['gap_ms_max'], 0)}"
        yield f"{format_count(speed['hand_overs'], 'hand-over')}, {longest}"
