"""The request and response records of the control API, from which its reference is generated.

A field's name ends in its unit. Timestamps are ISO 8601 in UTC, on the mission clock. Later
versions may add fields to a response, so clients should ignore unknown ones; a request with an
unknown field is rejected.

The records are defined in one module per subject and re-exported here. Those for jobs and services
are in the modules `jobs` and `services`, and those for models and tunnels in
`meshd.apps.serving.schema`.
"""

from meshd.daemon.api.schema.base import (
    ApiError,
    FollowRequest,
    JsonObject,
    MemberState,
    NodeRequest,
    NonEmpty,
    Request,
)
from meshd.daemon.api.schema.blobs import (
    BlobInfo,
    FetchReport,
    KeepBlobAnswer,
    KeepBlobRequest,
    MissingBlobs,
    PrepareBlobsRequest,
    PutBlobRequest,
    StoredBlob,
)
from meshd.daemon.api.schema.daemon import (
    CertificateInfo,
    DaemonIdentity,
    DaemonStatus,
    DashboardAnswer,
    DashboardRequest,
    DrainAnswer,
    LatticeSummary,
    LinkRefusalInfo,
    MemberCounts,
    OperatorInfo,
    PlanSummary,
    PowerStatus,
    Problem,
    RecordingStatus,
    RestartAnswer,
    RestoreRecord,
    SandboxStatus,
    SkyLag,
    StopAnswer,
    TrustStatus,
    UndrainAnswer,
)
from meshd.daemon.api.schema.elements import (
    ElementsAnswer,
    ElementsRequest,
    ElementsStatus,
    MovedLinks,
    PendingElements,
    RefusedElements,
    VersionEffects,
    VersionInfo,
)
from meshd.daemon.api.schema.faults import FaultRequest
from meshd.daemon.api.schema.invitations import InvitationAnswer, InvitationReply, InvitationUpdate
from meshd.daemon.api.schema.letters import (
    LetterState,
    LetterTakenAnswer,
    MailRequest,
    NextLetterRequest,
    PendingLetter,
    ReceivedLetter,
    SendLetterRequest,
    SentLetter,
    WaitRequest,
)
from meshd.daemon.api.schema.links import (
    BootstrapAnswer,
    BootstrapNode,
    BootstrapRequest,
    ConnectAnswer,
    ConnectRequest,
    DisconnectAnswer,
    DownLink,
    KnownNode,
    LinkStatus,
    PingAnswer,
    PingRequest,
    PingRow,
    PowerReserve,
    TraceAnswer,
    TracedHop,
)
from meshd.daemon.api.schema.routes import (
    ContactsRequest,
    NearestSatellite,
    NodePosition,
    PredictedContact,
    PredictedContacts,
    RecordList,
    RecordsAnswer,
    RecordsRequest,
    RegionAnswer,
    RouteEnds,
    SatellitePass,
    TableAnswer,
    TableEntry,
)
