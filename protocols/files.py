"""The messages by which a node learns the files that another has published (port "file.list").

A follower asks for the changes since its last request, so the traffic is proportional to the number
of changes, not to the number of files. The publisher keeps no state about its followers.

The same port carries the messages by which the outputs of jobs are published.
"""

from typing import Annotated, ClassVar, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import Cid_, Code, Count, Epoch, Job_, Nanoseconds, Node_, ShardIndex
from protocols.jobspec import FILE_PATH

FILE_PORT = "file.list"
"""The packet port that carries the messages of this module."""

FILE_NAME_MAX = 255
"""Maximum length of a published file's name, or of a pattern of names, in characters."""

CHANGES_MAX = 128
"""Maximum number of files and removals in one `FileChanges`, which then always fits in a packet."""

OUTPUT_FILES_MAX = 10_000
"""Maximum number of files that one shard publishes. More fail with "out-files-limit"."""

ASKED_MAX = 16
"""Maximum number of nodes that are named as able to say whose run of a shard was delivered."""

FIRST_COPY: Literal[1] = 1
"""The `copy` of a job's output on the node that made it."""

SECOND_COPY: Literal[2] = 2
"""The `copy` of a job's output on another node."""

FileName: TypeAlias = Annotated[str, Meta(max_length=FILE_NAME_MAX, pattern=FILE_PATH)]
"""The name of a published file, or a pattern of such names: a relative path."""


class PublishedFile(LastFieldOptional, frozen=True, gc=False):
    """A blob that a node keeps under a name, so that jobs can use it as an input."""

    optional_items: ClassVar[int] = 2

    name: FileName
    """The file's name on its node."""
    cid: Cid_
    """The CID of its content."""
    size: Count
    """The file's size in bytes."""
    published_at: Nanoseconds
    """Time of the publication on its node's steady clock. It increases from file to file."""
    copy: Literal[1, 2] | None = None
    """The number of this copy of a job's output, or None for another file.

    The node that made the output has copy 1. The number is in no checksum. Outputs that have the
    same name are the same file, whichever nodes hold them.
    """
    dated_at: Nanoseconds | None = None
    """Mission time of the publication, or None if that is `published_at`. It is in no checksum."""

    @property
    def date(self) -> int:
        """The mission time of the publication, as the node's clock showed it."""
        return self.published_at if self.dated_at is None else self.dated_at


class ListFiles(msgspec.Struct, frozen=True, array_like=True, tag="list-files"):
    """A request for the changes to the receiver's published files."""

    after: Nanoseconds
    """The `until` of the previous reply, or 0 to ask for all files."""


class FileChanges(LastFieldOptional, frozen=True, tag="file-changes"):
    """The reply to `ListFiles`: the changes later than `after`, up to and including `until`.

    It has at most 128 changes, which are the oldest. A receiver ignores a reply whose `after` is
    not the one that it would ask for now, unless the reply is complete and covers that time.
    """

    after: Nanoseconds
    """The `after` of the request."""
    until: Nanoseconds
    """The time up to which the reply has all changes. Every other change has a later time."""
    added: Annotated[tuple[PublishedFile, ...], Meta(max_length=CHANGES_MAX)]
    """The new files. Each replaces any earlier file of its name."""
    removed: Annotated[tuple[FileName, ...], Meta(max_length=CHANGES_MAX)]
    """The names of removed files, as far as the sender remembers them."""
    checksum: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] | None
    """The XOR of the first 63 bits of the SHA-256 of each of the sender's files, encoded as a
    `PublishedFile` without `copy` and `dated_at`. It is None if further changes follow. A receiver
    whose copy has another checksum asks for all files.
    """
    oldest: Nanoseconds | None = None
    """The time before which all files have been removed, whether or not `removed` names them."""


class OutputFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file that a run has made, with the name under which it is to be published."""

    name: FileName
    """The name under which the file is published."""
    cid: Cid_
    """The CID of its content."""
    size: Count
    """The file's size in bytes."""


class ShardOutputs(msgspec.Struct, frozen=True, array_like=True):
    """The identity of the files that one node has made for one shard."""

    job: Job_
    shard: ShardIndex
    maker: Node_
    """The node that ran the shard."""


class PublishOutputs(LastFieldOptional, frozen=True, tag="publish"):
    """A coordinator's request that a holder publish an accepted run's files.

    The reply is `OutputsPublished`, on port "job".
    """

    optional_items = 2

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    result: ShardIndex
    """The shard that the files belong to. It equals `shard`, unless that is a copy's number."""
    copies: Literal[1, 2]
    """Number of nodes that are to hold each file."""
    owner: Node_ | None = None
    """The operator to which the job belongs, or the job's home if its operator is unknown.

    If it is omitted, that is the sender's operator.
    """
    lost_sinks: Count | None = None
    """Number of sinks that the job has lost, or None if it has lost none."""


class CopyOutputs(LastFieldOptional, frozen=True, tag="copy-outputs"):
    """A maker's request that a node fetch a page of its outputs, and publish a second copy.

    It is ignored unless the maker has sent it.
    """

    optional_items = 3

    outputs: ShardOutputs
    """The files that the message is about."""
    page: Count
    """The number of this page of the files, from 0."""
    guardians: Annotated[tuple[Node_, ...], Meta(min_length=1, max_length=ASKED_MAX)]
    """The nodes to which `AskDelivered` goes, beginning with the job's coordinator."""
    made_at: Nanoseconds
    """Time at which the run ended. A file that was published later is not replaced."""
    kept_at: Nanoseconds
    """Time at which the files are kept for good if no guardian has answered."""
    files: Annotated[tuple[OutputFile, ...], Meta(min_length=1, max_length=CHANGES_MAX)]
    """The files of the page."""
    is_foreign: bool | None = None
    """True if the job belongs to another operator than the maker's, otherwise None."""
    listing: Cid_ | None = None
    """The result of the run, which tells it from other runs of the same maker."""
    lost_sinks: Count | None = None
    """Number of sinks that the job has lost, or None if it has lost none."""


class OutputsCopied(LastFieldOptional, frozen=True, tag="outputs-copied"):
    """The reply to `CopyOutputs`, which is sent once the files are on disk."""

    outputs: ShardOutputs
    """The files that the message is about."""
    page: Count
    """The `page` of the request."""
    code: Code
    """The code "ok", or the reason why the node keeps no copy."""
    is_temporary: bool | None = None
    """Whether only room is lacking, which the removal of other data would make."""


class AskDelivered(msgspec.Struct, frozen=True, array_like=True, tag="ask-delivered"):
    """A question to a job's guardian whether published files are those of the delivered run.

    There is no reply while the shard may still be delivered.
    """

    outputs: ShardOutputs
    """The files that the message is about."""
    page: Count
    """The page of the files, as in `CopyOutputs`. The maker sends 0 for all of its files."""


class OutputsSettled(LastFieldOptional, frozen=True, tag="outputs-settled"):
    """The reply to `AskDelivered`, which rests on committed rows only.

    It is accepted only from a node that was named as a guardian.
    """

    optional_items = 3

    outputs: ShardOutputs
    """The files that the message is about."""
    page: Count
    """The `page` of the request."""
    is_kept: bool
    """True if the maker's run was delivered, or False if the files must be withdrawn."""
    lost_sinks: Count | None = None
    """Number of sinks that the job had lost by then. None counts as 0.

    A node that knows of more ignores the reply.
    """
    listing: Cid_ | None = None
    """CID of the delivered result, if it is known to be this maker's.

    The maker's other runs are withdrawn.
    """
    is_running: bool | None = None
    """True if the job has not ended.

    The node then goes on asking about one of the job's outputs, in case the sink is lost. Omitted
    otherwise.
    """


class KeepCopies(msgspec.Struct, frozen=True, array_like=True, tag="keep-copies"):
    """A holder's request that a node fetch outputs whose other copy is missing, and keep them.

    The receiver fetches the files from the sender and publishes them as second copies, without
    replacing or displacing any file. The request is retransmitted with backoff.
    """

    nonce: Nanoseconds
    """A number that the reply repeats."""
    files: Annotated[tuple[OutputFile, ...], Meta(min_length=1, max_length=CHANGES_MAX)]
    """The files to keep."""
    is_new: bool
    """True if the receiver replaces another holder.

    Otherwise it skips the files that it has removed on purpose.
    """
    is_foreign: bool
    """Whether the files' job belongs to another operator than the sender's."""


class CopiesKept(msgspec.Struct, frozen=True, array_like=True, tag="copies-kept"):
    """The reply to `KeepCopies`, which is sent once the files are on disk."""

    nonce: Nanoseconds
    """The `nonce` of the request."""
    code: Code
    """The code "ok", or the reason why the node keeps no copies."""
    removed: Annotated[tuple[FileName, ...], Meta(max_length=CHANGES_MAX)]
    """The files that the node has removed on purpose, which need no second copy any more."""


class DiscardOutputs(msgspec.Struct, frozen=True, array_like=True, tag="discard-outputs"):
    """A coordinator's request that a node remove outputs which a later run has superseded.

    The holder obeys a node of its own operator from which it accepts jobs. There is no reply, and
    the request is repeated until the holder's list lacks the files.
    """

    files: Annotated[tuple[PublishedFile, ...], Meta(min_length=1, max_length=CHANGES_MAX)]
    """The files exactly as the receiver has listed them. Any other version stays."""


class CheckCopies(msgspec.Struct, frozen=True, array_like=True, tag="check-copies"):
    """A question from a holder of second copies to their other holder: which are surplus?

    It changes nothing at the receiver, and any node may ask, as for a list of files. The request is
    retransmitted with backoff.
    """

    nonce: Nanoseconds
    """A number that the reply repeats."""
    files: Annotated[tuple[OutputFile, ...], Meta(max_length=CHANGES_MAX)]
    """A page of the copies, or none to ask only for the checksum.

    The first request has none, and pages follow for as long as the checksums differ.
    """


class CopiesChecked(msgspec.Struct, frozen=True, array_like=True, tag="copies-checked"):
    """The reply to `CheckCopies`. There is none while the answer for some file is open.

    The receiver removes only second copies that it has asked about and keeps for the sender.
    """

    nonce: Nanoseconds
    """The `nonce` of the request."""
    checksum: Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
    """The CRC-32 of the names of all files whose other copy the asking node should have, sorted and
    joined by line feeds.
    """
    surplus: Annotated[tuple[FileName, ...], Meta(max_length=CHANGES_MAX)]
    """The files of which the sender has the first copy, and a third node has the second."""


FileMessage: TypeAlias = (
    ListFiles
    | FileChanges
    | PublishOutputs
    | CopyOutputs
    | OutputsCopied
    | AskDelivered
    | OutputsSettled
    | KeepCopies
    | CopiesKept
    | DiscardOutputs
    | CheckCopies
    | CopiesChecked
)
"""Any message on packet port "file.list"."""
