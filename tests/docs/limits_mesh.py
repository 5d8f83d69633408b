"""Lists the limits of the network and of its daemons."""

from tests.docs.limit_row import Limit

PACKETS = (
    Limit("payload of one packet", "protocols:PAYLOAD_BYTES_MAX", "bytes", "payload-too-large"),
    Limit("hops that one packet may take", "protocols:HOP_LIMIT_MAX", "", "hop-limit"),
    Limit("hops of one packet in a lattice", "protocols:ROUTED_HOP_LIMIT_MAX", "", "hop-limit"),
    Limit(
        "far nodes whose sites a node in a lattice remembers",
        "meshd.cluster:NODE_SITES_MAX",
        "",
        "unknown-node",
    ),
    Limit(
        "payloads that wait for the node at a site of a lattice to answer",
        "meshd.network.forwarding:WAITING_MAX",
        "",
        "store-full",
    ),
    Limit("idle connections that a Python program keeps", "meshd.client:IDLE_CONNECTIONS_MAX"),
    Limit(
        "open requests of one resident program",
        "meshd.daemon.api:PROGRAM_REQUESTS_MAX",
        "",
        "watchers-full",
    ),
    Limit("`transfer_memory_mb`, in MiB", "protocols:TRANSFER_MEMORY_MB_MAX", "", "bad-config"),
    Limit(
        "packets that a node stores for forwarding, for each 64 MiB of `transfer_memory_mb`",
        "meshd.network.forwarding:HELD_MAX",
        "",
        "store-full",
    ),
    Limit(
        "total payload of the packets that a node stores, with the smallest budget",
        "meshd.network.forwarding:HELD_BYTES_MAX",
        "bytes",
        "store-full",
    ),
    Limit(
        "unacknowledged data in flight to one neighbour, beyond 1 MiB for each other priority, "
        "with the smallest budget",
        "meshd.network.forwarding:LINK_FLIGHT_BYTES_MAX",
        "bytes",
    ),
    Limit(
        "value that a routing rule sends",
        "protocols:RULE_VALUE_BYTES_MAX",
        "bytes",
        "bad-function",
    ),
    Limit("body of one letter", "protocols:LETTER_BYTES_MAX", "bytes", "letter-too-large"),
    Limit(
        "body of an urgent letter",
        "meshd.network.letters:URGENT_BYTES_MAX",
        "bytes",
        "urgent-too-large",
    ),
    Limit(
        "undelivered urgent letters of one sender",
        "meshd.network.letters:URGENT_LETTERS_MAX",
        "",
        "urgent-full",
    ),
    Limit("lifetime of a letter", "meshd.daemon:LIFETIME_MAX_S", "s", "bad-request"),
    Limit(
        "unread letters from one sender at one port",
        "meshd.network.letters:LANE_LETTERS_MAX",
        "",
        "port-full",
    ),
    Limit(
        "total size of unread letters from one sender at one port",
        "meshd.network.letters:LANE_BYTES_MAX",
        "bytes",
        "port-full",
    ),
    Limit(
        "unread letters from one sender, or at one port (`port-full`)",
        "meshd.network.letters:SHARE_LETTERS_MAX",
        "",
        "share-full",
    ),
    Limit(
        "total size of unread letters from one sender, or at one port",
        "meshd.network.letters:SHARE_BYTES_MAX",
        "bytes",
        "share-full",
    ),
    Limit(
        "read letters from one sender that it has not reported as settled",
        "meshd.network.letters:TAKEN_MAX",
        "",
        "receipts-unconfirmed",
    ),
    Limit("undelivered letters that one such report lists", "protocols:PENDING_MAX"),
    Limit(
        "unread letters in a mailbox (all mailbox limits but those of a whole port also apply to "
        "the outbox, with `letters-full`)",
        "meshd.network.letters:BOX_LETTERS_MAX",
        "",
        "mailbox-full",
    ),
    Limit(
        "total size of unread letters in a mailbox",
        "meshd.network.letters:BOX_BYTES_MAX",
        "bytes",
        "mailbox-full",
    ),
)
"""The rows of the limits page for packets and letters."""

BLOBS = (
    Limit("size of one blob", "protocols:BLOB_BYTES_MAX", "bytes", "blob-too-large"),
    Limit(
        "size of a file that is split into several blobs",
        "protocols:FILE_BYTES_MAX",
        "bytes",
        "file-too-large",
    ),
    Limit(
        "size of a blob that a client uploads over libp2p",
        "protocols:PUT_BYTES_MAX",
        "bytes",
        "blob-too-large",
    ),
    Limit(
        "blobs that users have stored or pinned", "meshd.network.blobs:KEPT_MAX", "", "kept-full"
    ),
    Limit(
        "depth of a resident program's subfolders in a backup, which warns of deeper ones",
        "meshd.host.backup:FOLDER_DEPTH_MAX",
    ),
    Limit(
        "rounds in which a backup copies new blobs",
        "meshd.host.backup:COPY_ROUNDS_MAX",
        "",
        "copy-failed",
    ),
    Limit("published files of one node", "meshd.network.files:PUBLISHED_MAX", "", "files-full"),
    Limit("files of other nodes that a node lists", "meshd.network.files:LISTED_MAX"),
    Limit("removed outputs that a node remembers", "meshd.network.files:REMOVED_OUTPUTS_MAX"),
    Limit("listings that the check of a pattern fetches", "meshd.daemon:FETCHED_LISTINGS_MAX"),
    Limit("warnings that are stored with a job", "protocols:WARNINGS_MAX"),
    Limit("characters of such a warning", "protocols:WARNING_CHARS_MAX"),
    Limit("watched folders", "meshd.apps.files:WATCHES_MAX", "", "watches-full"),
    Limit("files that a watch remembers after they left its folder", "meshd.apps.files:ABSENT_MAX"),
    Limit("repairs of one watched file", "meshd.apps.files:REPAIRS_MAX", "", "blob-damaged"),
    Limit("blob downloads, running or not", "meshd.network.blobs:FETCHES_MAX", "", "fetches-full"),
    Limit("sources that one download considers", "meshd.network.blobs:CANDIDATES_MAX"),
    Limit("referrals that one download follows", "protocols:REFERRALS_MAX"),
    Limit(
        "requests held for blobs that have yet to arrive (others poll)",
        "meshd.network.blobs:WAITERS_MAX",
    ),
    Limit("freed blobs that stay cached", "meshd.core:CACHED_BLOBS_MAX"),
    Limit("blobs whose holders a node remembers", "meshd.cluster:HELD_BLOBS_MAX"),
    Limit("nodes to download from", "meshd.network.blobs:SOURCES_MAX", "", "fetches-full"),
    Limit("blobs in one pushed batch", "protocols:BATCH_CHUNKS_MAX"),
    Limit(
        "blobs pushed to a node at once (others are requested)", "meshd.network.blobs:BATCHED_MAX"
    ),
    Limit("bytes of an input that is pushed in a batch", "meshd.network.blobs:BATCHED_BYTES_MAX"),
    Limit(
        "pushed blobs that wait for a contact (others are requested)",
        "meshd.network.blobs:PUSHES_WAITING_MAX",
    ),
    Limit(
        "concurrent blob downloads from one node (others wait)",
        "meshd.network.blobs:FROM_ONE_MAX",
    ),
    Limit(
        "concurrent blob downloads from one node over a fast route, with a large transfer budget",
        "meshd.network.blobs:PIPELINED_MAX",
    ),
)
"""The rows of the limits page for blobs."""

LINKS = (
    Limit("orbit states in a daemon's extended plan", "meshd.daemon:STATES_MAX"),
    Limit(
        "extra time for which a busy node's load beacon stays valid",
        "meshd.scheduler.placement:BEACON_HOLD_MAX_NS",
        "ns",
    ),
    Limit(
        "extra validity of a load beacon after ten steadily busy minutes",
        "meshd.scheduler.placement:LASTING_HOLD_MAX_NS",
        "ns",
    ),
    Limit("size of one frame, except for a run", "protocols:FRAME_BYTES_MAX", "bytes"),
    Limit("run of a blob's pieces in one packet", "protocols:RUN_BYTES_MAX", "bytes"),
    Limit("size of a frame with a run", "protocols:RUN_FRAME_BYTES_MAX", "bytes", "frame-too-long"),
    Limit(
        "links of one daemon",
        "meshd.host.adapters:TransportLimits.links_max",
        "",
        "too-many-links",
    ),
    Limit(
        "connections with one peer",
        "meshd.host.adapters:TransportLimits.connections_per_node_max",
    ),
    Limit(
        "libp2p ping streams that keep a connection open",
        "meshd.host.adapters.libp2p:PINGS_MAX",
    ),
    Limit(
        "one-way delay of a link in a local mesh",
        "meshd.host.adapters:LINK_DELAY_MAX_NS",
        "ns",
        "bad-link-shape",
    ),
    Limit(
        "bits per second of a link in a local mesh",
        "meshd.host.adapters:LINK_RATE_MAX_BPS",
        "",
        "bad-link-shape",
    ),
    Limit("yamux streams on one connection", "meshd.host.adapters.libp2p:SESSION_STREAMS_MAX"),
    Limit(
        "unsent replies at which a connection is no longer read",
        "meshd.host.adapters.libp2p:BACKLOG_BYTES_MAX",
        "bytes",
    ),
    Limit("libp2p streams with one peer", "meshd.host.adapters:STREAMS_PER_PEER_MAX"),
    Limit("unread data received from one peer", "meshd.host.adapters:UNREAD_PER_PEER_MAX", "bytes"),
    Limit(
        "standing links (`meshd connect`)",
        "meshd.network.forwarding:STANDING_MAX",
        "",
        "standing-full",
    ),
    Limit("bootstrap nodes", "meshd.network.forwarding:BOOTSTRAP_MAX", "", "bootstrap-full"),
    Limit(
        "added addresses of one bootstrap node; a further one replaces the oldest",
        "meshd.network.forwarding:SEED_ADDRESSES_MAX",
    ),
    Limit(
        "nodes being dialled because they answered at another node's address",
        "meshd.network.forwarding:REPLACEMENTS_MAX",
    ),
    Limit("unanswered requests of users at one node", "meshd.node:OPEN_REQUESTS_MAX"),
    Limit(
        "received frames queued for processing, before backpressure pauses the links",
        "meshd.daemon:INBOX_FRAMES_MAX",
    ),
    Limit(
        "total size of the received frames queued for processing",
        "meshd.daemon:INBOX_BYTES_MAX",
        "bytes",
    ),
    Limit(
        "uncommitted database writes, before backpressure pauses the links",
        "meshd.daemon:UNCOMMITTED_BYTES_MAX",
        "bytes",
    ),
    Limit("nodes that are remembered for dialling back", "meshd.network.forwarding:CALLERS_MAX"),
    Limit("remembered standing links, removed or failed", "meshd.network.forwarding:ENDED_MAX"),
    Limit("decoded statements that a daemon caches", "meshd.core:READ_MAX"),
    Limit("valid signatures that a daemon caches", "meshd.host.adapters:SIGNATURES_MAX"),
    Limit(
        "signed statements in the gossip table",
        "meshd.network.gossip:TABLE_MAX",
        "",
        "gossip-table-full",
    ),
    Limit("problems in one health report", "protocols:PROBLEMS_MAX"),
    Limit("other nodes whose problems a node keeps", "meshd.node.health:DOSSIERS_MAX"),
    Limit(
        "problems with a series in `meshd_node_problem`",
        "meshd.daemon.handlers:PROBLEMS_NAMED_MAX",
    ),
    Limit("peers with their own traffic counters", "meshd.daemon.handlers:PEERS_NAMED_MAX"),
    Limit("events with a series in `meshd_told_total`", "meshd.daemon.handlers:EVENTS_NAMED_MAX"),
    Limit("models with their own counters", "meshd.apps.serving:MODELS_NAMED_MAX"),
    Limit("outcomes of a model with their own counter", "meshd.apps.serving:OUTCOMES_NAMED_MAX"),
)
"""The rows of the limits page for links and gossip."""

REQUESTS = (
    Limit(
        "body of a control API request, other than a blob",
        "meshd.daemon.api:BODY_BYTES_MAX",
        "bytes",
        "body-too-large",
    ),
    Limit(
        "values in a request's JSON, but at most one for each 256 bytes of the node's memory",
        "meshd.daemon.api:VALUES_MAX",
        "",
        "body-too-large",
    ),
    Limit("query string of a request", "meshd.daemon.api:QUERY_BYTES_MAX", "bytes", "bad-request"),
    Limit(
        "clients that follow the event log",
        "meshd.daemon.api:FOLLOWERS_MAX",
        "",
        "watchers-full",
    ),
    Limit(
        "clients blocked on each of mail, receipts, jobs and logs (at most an eighth of the "
        "open file limit)",
        "meshd.daemon.api:WAITERS_MAX",
        "",
        "watchers-full",
    ),
    Limit(
        "invitations that wait at one daemon",
        "meshd.daemon:INVITATIONS_MAX",
        "",
        "watchers-full",
    ),
    Limit("`--speed` of `meshd local up`", "meshd.local:LOCAL_SPEED_MAX", "", "usage"),
    Limit("daemons of `meshd local up`", "meshd.local:LOCAL_NODES_MAX", "", "usage"),
    Limit("events retained for `meshd events`", "meshd.daemon:ROWS_MAX"),
    Limit("removed members whose names a node remembers", "meshd.cluster:FORMER_NAMES_MAX"),
    Limit("runs of shards retained for the dashboard's timeline", "meshd.queries.scene:BARS_MAX"),
    Limit("passes of known nodes retained for `meshd links --past`", "meshd.daemon:PASSES_MAX"),
    Limit(
        "concurrent requests from libp2p clients",
        "meshd.host.adapters:REQUESTS_MAX",
        "",
        "busy",
    ),
    Limit(
        "concurrent requests from one libp2p client",
        "meshd.host.adapters:REQUESTS_PER_PEER_MAX",
        "",
        "busy",
    ),
    Limit(
        "concurrent blob uploads from libp2p clients",
        "meshd.host.adapters:PUTS_MAX",
        "",
        "busy",
    ),
)
"""The rows of the limits page for requests to a daemon."""

TUNNELS = (
    Limit("streams of one service on one daemon", "meshd.daemon:STREAMS_MAX", "", "streams-full"),
    Limit("streams of one service with one node", "meshd.daemon:FROM_ONE_MAX", "", "streams-full"),
    Limit("UDP senders to one node before an old one is evicted", "meshd.daemon:UDP_SENDERS_MAX"),
    Limit("saved forwards", "meshd.apps.tunnels:FORWARDS_MAX", "", "forwards-full"),
    Limit("unread data in one stream (the receive window)", "protocols:WINDOW_BYTES", "bytes"),
    Limit(
        "time without a response before a stream fails",
        "protocols:SILENCE_MAX_NS",
        "ns",
        "time-out",
    ),
    Limit("exposed targets", "meshd.apps.tunnels:EXPOSURES_MAX", "", "exposures-full"),
)
"""The rows of the limits page for tunnels."""

OPERATORS = (
    Limit("operators that one daemon trusts", "meshd.core.trust:OPERATORS_MAX", "", "bad-trust"),
    Limit(
        "revocations that a node keeps for one operator",
        "meshd.core.trust:REVOKED_CERTIFICATES_MAX",
        "",
        "revocations-full",
    ),
    Limit(
        "replacements and merges of one operator's keys",
        "protocols:SUCCESSIONS_MAX",
        "",
        "successions-full",
    ),
    Limit(
        "nodes for which one daemon holds renewals",
        "meshd.network.membership:RENEWALS_MAX",
        "",
        "renewals-full",
    ),
    Limit(
        "renewals in one request",
        "meshd.daemon.api.schema:RENEWALS_AT_ONCE_MAX",
        "",
    ),
    Limit(
        "expired revoked tokens that a node remembers", "meshd.core.trust:EXPIRED_TOKENS_MAX", ""
    ),
    Limit("tokens whose names a daemon remembers", "meshd.daemon.access:USER_NAMES_MAX", ""),
    Limit("length of a capability token", "protocols:CAPABILITY_CHARS_MAX", "characters"),
)
"""The rows of the limits page for operators."""
