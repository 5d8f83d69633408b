"""Records of the control API for standing jobs, which run on each new file of some nodes."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema.base import JsonObject, NonEmpty, ProjectName, Request
from meshd.daemon.api.schema.health import NodeProblem
from protocols.bounds import Count


class StartStandingRequest(Request, frozen=True):
    """A program to run on each file that some nodes publish under a matching name."""

    name: str
    """Name of the standing job: 1 to 24 of a-z, 0-9 and `-`."""
    pattern: NonEmpty
    """Pattern of the names of the published files, such as `images/*.png`."""
    nodes: Annotated[list[NonEmpty], Meta(min_length=1)]
    """Names, sites or ids of the nodes that run it. A `*` matches any part of a known name."""
    spec: JsonObject
    """A `JobSpec` of one shard without an input, whose blobs are stored on this daemon."""
    existing: bool = False
    """Whether the program also runs on the files that were published before this request."""
    remove_files: bool = False
    """Whether each node removes a file once it has a result, and no other job there needs it."""
    replace: bool = False
    """Whether this is a new program for the job of that name. A running job keeps its pattern. One
    that has stopped on all nodes starts again as a new job would, but keeps its results.
    """
    project: ProjectName = ""
    """Name of the project whose table describes it, which `meshd apply --prune` looks for."""


class CheckStandingRequest(StartStandingRequest, frozen=True):
    """A dry run of the request that starts or replaces a standing job."""

    blob_sizes: dict[str, Count] = msgspec.field(default_factory=dict)
    """The size in bytes of each blob that has not been uploaded, by content id."""


class StandingNode(msgspec.Struct):
    """The state of a standing job on one node, as of that node's latest report."""

    node: str
    """The node's id."""
    node_name: str
    """The node's name."""
    state: str
    """`ordered` until the node has the latest order, then `fetching` (the program), `running`,
    `stopping` or `stopped`, or the error code with which the node refuses the job or waits.
    """
    heard_at: str | None
    """Time of the node's latest report; null if none has arrived since this daemon started."""
    waiting: int
    """Number of files whose runs had not ended."""
    uncollected: int
    """Number of results that the node still holds."""
    skipped: int
    """Number of files that an earlier release has left out, because the backlog was full."""
    code: str
    """The reason why the node's results cannot be collected, such as `holder-gone`, or empty."""
    version: int | None
    """The version of the program that the node runs; null if it has not said."""
    problems: list[NodeProblem]
    """The node's problems, as far as this daemon knows them, each with the age of its report."""


class StandingSummary(msgspec.Struct):
    """The state of a standing job that was started on this daemon."""

    name: str
    """The job's name."""
    status: Literal["running", "stopping", "stopped"]
    """`stopping` until every node has stopped the job and has delivered its last result."""
    pattern: str
    """Pattern of the names of the files on which the job runs."""
    begun_at: str
    """Time at which the job was started."""
    results: int
    """Number of results that have arrived, including failures."""
    failed: int
    """Number of failures among the results that this daemon remembers."""
    released: int
    """Number of the last result whose blobs have been released."""
    nodes: list[StandingNode]
    """The nodes that are to run the job, sorted by name."""
    version: int
    """The version of the latest program, which is 1 until the program is replaced."""
    remove_files: bool
    """Whether the nodes remove the files that have a result."""
    expired: int
    """Number of results up to `released` that the retention has deleted since the last release."""
    user: str | None
    """Id of the user who started it with a token; null for the daemon's owner."""
    user_name: str | None
    """The name that the user's token carries; null if it has none."""
    program: str
    """The command or the kind of model of the latest version."""
    program_hash: str
    """A hash of that version's command, files and model."""
    existing: bool
    """Whether the job also runs on the files that were published before its start."""
    project: str = ""
    """Name of the project whose table has last described it at this daemon; empty if none has."""
    warnings: list[str] = []
    """Warnings for the user. Only the answer to the start has any."""
    required_python: str | None = None
    """The only version of Python that can run it, such as "3.14"; null if any version can."""


class StandingResultsRequest(Request, frozen=True):
    """Query for long polling the results of a standing job."""

    after: Annotated[int, Meta(ge=0)] | None = None
    """Number of the last result that the client has. By default, the last that it released."""
    wait_s: float = 0.0
    """Maximum time to wait for a result, from 0 to 170 seconds."""
    absent: Annotated[int, Meta(ge=0)] | None = None
    """Number of absent nodes in the previous page. If given, any other number ends the wait."""


class StandingResult(msgspec.Struct):
    """The result of a standing job for one file, or the reason why there is none."""

    number: int
    """Position of the result in the order of arrival, counted from 1."""
    node: str
    """Id of the node that published the file and ran the program."""
    node_name: str
    """Name of that node."""
    file: str
    """The name under which the file was published."""
    file_cid: str
    """CID of the file, which has stayed on its node."""
    code: str
    """`ok`, or the error code with which the run failed."""
    message: str
    """The end of the run's error message; empty if it succeeded."""
    urgent: bool
    """Whether the program marked the result as urgent."""
    cid: str | None
    """CID of the output; null if the run failed."""
    bytes: int | None
    """Size of the output; null if this daemon does not store it."""
    files_cid: str | None
    """CID of the tar archive of the program's other files in `out/`; null if it left none."""
    published_at: str
    """Time at which the file was published."""
    finished_at: str
    """Time at which the run ended."""
    arrived_at: str
    """Time at which the result was complete on this daemon."""
    version: int | None
    """The version of the program that made the result; null if release 0.4.0 stored it."""


class AbsentNode(msgspec.Struct):
    """A node of a standing job from which no results can be expected at present."""

    node: str
    """The node's id."""
    node_name: str
    """The node's name."""
    code: str
    """`holder-gone` if it has left or has been declared dead, or `certificate-revoked`."""


class StandingResults(msgspec.Struct):
    """A page of the results of a standing job, all of which are on this daemon's disk."""

    results: list[StandingResult]
    """Up to 256 results in the order of arrival; empty if none arrived in time."""
    ended: bool
    """Whether the job has stopped on all nodes and these are its last results."""
    deleted: int = 0
    """Number of results after the cursor that are left out, because they have been deleted."""
    through: int = 0
    """The cursor for the next request: the number of the last result that is listed or deleted."""
    absent: list[AbsentNode] = []
    """The nodes that have not stopped the job and cannot report, sorted by name."""


class ReleaseResultsRequest(Request, frozen=True):
    """A request to free the disk space of results that the client has saved."""

    through: Annotated[int, Meta(ge=0)]
    """Number of the last result to release. All earlier ones are released too."""
