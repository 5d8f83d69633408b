"""The entries of a history: requests of clients, their answers, and the faults that were injected.

An operation has an `invoke` entry and then an `ok`, `fail` or `unknown` entry with the same number.
The `ok` entry repeats the request with the fields of the answer filled in. An operation that takes
no time may leave out its `invoke`. Entries are in the order in which they happened.
"""

from collections.abc import Iterable, Sequence
from typing import Literal, TypeAlias

import msgspec

from protocols.errors import InputError
from protocols.types import Duration, Instant

EntryType: TypeAlias = Literal["invoke", "ok", "fail", "unknown"]
"""`fail` means that a request certainly had no effect, and `unknown` that it may have had one."""


class _Value(
    msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, tag_field="f"
):
    """Base class of what an entry says. The key `f` names its function, as in Jepsen."""


class StartJob(_Value, frozen=True, tag="submit"):
    """A request to run a job, or to retry it if `attempt` is above 1."""

    job: str
    """A name that means this job at every node: its identity, or else its id."""
    content: str
    """Anything that tells this job's specification from those of others, such as a hash."""
    expected: dict[int, str] = {}
    """The correct answer of each shard that has a result."""
    attempt: int = 1
    guardians: tuple[str, ...] = ()
    """Answer: the nodes whose disks hold the job."""
    guardians_wanted: int = 1
    """Answer: the number of guardians that the job should have."""
    durable: bool = False
    """Answer: whether the job was promised to survive the loss of a minority of its guardians."""
    follows: str = ""
    """The job whose outputs this one takes, and for whose end it therefore waits."""
    sink: str = ""
    """Answer: the node that is to get the results, or "" if that was not recorded."""


class CancelJob(_Value, frozen=True, tag="cancel"):
    """A request to cancel a job. It is `ok` once the job is reported as cancelled."""

    job: str
    attempt: int = 1


class RemoveJob(_Value, frozen=True, tag="remove"):
    """A request to remove an ended job, after which no node has to keep it or its results."""

    job: str


class ReadGuardians(_Value, frozen=True, tag="read-guardians"):
    """A request for a job's guardians. Make it before a disk is lost, because they change."""

    job: str
    guardians: tuple[str, ...]


class ReadJob(_Value, frozen=True, tag="read-job"):
    """A request for the state of the latest attempt at a job. It fails if the job is unknown."""

    job: str
    content: str = ""
    attempt: int = 1
    status: str = ""
    sink: str = ""
    outputs: dict[int, str] = {}
    """The hash of each shard's result, if the job has completed."""


class ReadResults(_Value, frozen=True, tag="read-results"):
    """A download of results from a job's sink. A final read returns all that the node has."""

    job: str
    outputs: dict[int, str]
    """The hash of each shard's result."""
    answers: dict[int, str] = {}
    """The values to compare with `StartJob.expected`, for the results that differ between runs.

    It is the part of a result that says from which program and inputs it was computed.
    """


class PostLetter(_Value, frozen=True, tag="send"):
    """A request to send a letter. It is `ok` once the sender's daemon has stored the letter."""

    letter: str
    """A name that no other letter of the history has."""
    destination: str
    lifetime_ns: Duration
    stream: str = ""


class AwaitDelivery(_Value, frozen=True, tag="await-delivery"):
    """A sender's wait for a letter's receipt. It is `unknown` if the letter expires without one."""

    letter: str


class ReceiveLetter(_Value, frozen=True, tag="receive"):
    """A read of the next letter. A final read that finds the mailbox empty has no `letter`."""

    letter: str = ""


class ConfirmLetter(_Value, frozen=True, tag="confirm"):
    """A reader's request to delete a letter that it has finished with."""

    letter: str


class WriteStream(_Value, frozen=True, tag="write-stream"):
    """The sending of a whole stream. It is `ok` once the receiver has read its end and closed."""

    stream: str
    """A name that no other stream of the history has."""
    size: int


class ReadStream(_Value, frozen=True, tag="read-stream"):
    """One read by the program that receives a stream. A `size` of 0 is the end of the stream."""

    stream: str
    start: int
    """Position of these bytes among those that were written, or -1 if they are not among them."""
    size: int


class StartModel(_Value, frozen=True, tag="serve-model"):
    """A request to serve a model under a name."""

    model: str
    content: str
    """Anything that tells this model from others with its name, such as a hash of its file."""


class EndModel(_Value, frozen=True, tag="stop-model"):
    """A request to stop a model. Its `content` is that of the model which the node stopped."""

    model: str
    content: str = ""


class UseModel(_Value, frozen=True, tag="use-model"):
    """A request to a model, or a look-up of its name. `content` says which model answered."""

    model: str
    content: str = ""


class AppendToService(_Value, frozen=True, tag="ask-service"):
    """A request to a service whose state lists the ids of all its requests."""

    service: str
    """A name that no other service of the history has."""
    id: str
    turn: int = 0
    """Answer: the turn that has applied the request."""
    entries: tuple[str, ...] = ()
    """Answer: the ids in the state after that turn, oldest first."""
    bad: bool = False
    """Whether the program fails every turn that has this request."""
    program: str = ""
    """Answer: the id of the update whose program ran that turn, or "" for the first program."""
    writes_answers: bool = False
    """Answer: whether that program answers each request with its position, counted from 1."""
    answer: str | None = None
    """Answer: the line that the caller got, or None if the state was the answer."""
    forgotten: bool = False
    """Answer: whether the caller was told only that the request was applied, and in which turn."""


class ReadService(_Value, frozen=True, tag="read-service"):
    """A read of such a service. Make one before a disk is lost, because its guardians change."""

    service: str
    turn: int = 0
    entries: tuple[str, ...] = ()
    guardians: tuple[str, ...] = ()
    stopped: bool = False
    program: str = ""


class ReplaceProgram(_Value, frozen=True, tag="update-service"):
    """An update of such a service, under an id that no other update has."""

    service: str
    id: str
    bad: bool = False
    """Whether the new program fails every turn."""
    turn: int = 0
    """Answer: the latest turn. No later one may run an earlier program."""


class EndService(_Value, frozen=True, tag="stop-service"):
    """A request to stop such a service."""

    service: str


class InjectFault(_Value, frozen=True, tag="fault"):
    """A fault, or its end, at the entry's node. `kind` is the `do` of a scenario's timeline.

    The kind "retention" marks a node that deletes old results. "full-store" marks one that a job
    needs, and whose store is full of what it must keep at the time of the final reads.
    """

    kind: str


Value: TypeAlias = (
    StartJob
    | CancelJob
    | RemoveJob
    | ReadGuardians
    | ReadJob
    | ReadResults
    | PostLetter
    | AwaitDelivery
    | ReceiveLetter
    | ConfirmLetter
    | WriteStream
    | ReadStream
    | StartModel
    | EndModel
    | UseModel
    | AppendToService
    | ReadService
    | ReplaceProgram
    | EndService
    | InjectFault
)


class Entry(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One line of a history: the beginning or the end of an operation."""

    at: Instant
    op: int
    """The number of the operation, which its two entries share."""
    type: EntryType
    node: str
    """The name of the node that the client talks to."""
    value: Value
    code: str = ""
    """The error code of an operation that has failed or whose outcome is unknown."""
    final: bool = False
    """Whether this is a read after all faults have ended and the mesh has had time to recover."""


History: TypeAlias = Sequence[Entry]


def to_json_lines(history: Iterable[Entry]) -> bytes:
    """Encode a history with one JSON object on each line."""
    return msgspec.json.Encoder().encode_lines(history)


def parse_history(text: str) -> list[Entry]:
    """Decode what `to_json_lines` has written. Empty lines are skipped.

    Raises:
        InputError: "bad-history" if a line is not an entry. The message gives the line.
    """
    decoder = msgspec.json.Decoder(Entry)
    entries = []
    for number, line in enumerate(text.split("\n"), 1):
        try:
            entries += [decoder.decode(line)] if line.strip() else []
        except msgspec.DecodeError as error:
            raise InputError("bad-history", f"line {number} is not an entry: {error}") from None
    return entries
