"""Generates the limits page. Values are read from the code, so the page cannot go stale."""

from __future__ import annotations

from typing import NamedTuple

from tests.docs.markdown_tables import code, constant, page, table, with_units


class Limit(NamedTuple):
    """One row of the limits page: a limit that users can reach."""

    what: str
    """Description of the quantity that is limited."""
    name: str
    """The constant as `package:NAME`, such as `meshd.network:HELD_MAX`, in any module of it."""
    unit: str = ""
    """Unit of the constant, such as "bytes" or "ns"; empty for a count."""
    refusal: str = ""
    """The error code reported when the limit is exceeded; empty if there is none."""


LIMITS: dict[str, tuple[Limit, ...]] = {
    "Packets and letters": (
        Limit("payload of one packet", "protocols:PAYLOAD_BYTES_MAX", "bytes", "payload-too-large"),
        Limit("hops that one packet may take", "protocols:HOP_LIMIT_MAX", "", "hop-limit"),
        Limit("hops of one packet in a lattice", "protocols:ROUTED_HOP_LIMIT_MAX", "", "hop-limit"),
        Limit(
            "far nodes whose sites a node in a lattice remembers",
            "meshd.routing:NODE_SITES_MAX",
            "",
            "unknown-node",
        ),
        Limit(
            "payloads that wait for the node at a site of a lattice to answer",
            "meshd.network.forwarding:WAITING_MAX",
            "",
            "store-full",
        ),
        Limit(
            "packets that a node stores for forwarding",
            "meshd.network.forwarding:HELD_MAX",
            "",
            "store-full",
        ),
        Limit(
            "total payload of the packets that a node stores",
            "meshd.network.forwarding:HELD_BYTES_MAX",
            "bytes",
            "store-full",
        ),
        Limit(
            "unacknowledged data in flight to one neighbour, beyond 1 MiB for each other priority",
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
            "unread letters in a mailbox (all mailbox limits also apply to the outbox, with "
            "`letters-full`)",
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
    ),
    "Jobs": (
        Limit(
            "characters in a job file", "meshd.host.jobfiles:DOCUMENT_BYTES_MAX", "", "bad-job-file"
        ),
        Limit("stages in a job file", "protocols:STAGES_MAX", "", "bad-job-file"),
        Limit("shards in one job", "protocols:SHARDS_MAX", "", "bad-job"),
        Limit("independent shards in a lattice job", "protocols:SPLIT_SHARDS_MAX", "", "bad-job"),
        Limit(
            "specification of such a job",
            "meshd.scheduler.jobs:SPLIT_BYTES_MAX",
            "bytes",
            "bad-job",
        ),
        Limit(
            "stages in a `JobSpec`, in addition to the first", "protocols:STAGES_MAX", "", "bad-job"
        ),
        Limit(
            "outputs of other shards that one shard reads", "protocols:INPUTS_MAX", "", "bad-job"
        ),
        Limit(
            "files that one stage lists (more travel as one archive, except with a model)",
            "protocols:FILES_MAX",
            "",
            "bad-job",
        ),
        Limit("seconds for which a strict submission waits", "meshd.daemon.api:STRICT_S_MAX"),
        Limit(
            "ids that a node keeps of jobs that have left it", "meshd.scheduler.jobs:DEPARTED_MAX"
        ),
        Limit("attempts at one job", "meshd.scheduler.jobs:ATTEMPTS_MAX", "", "not-retryable"),
        Limit(
            "shards that are gang-scheduled as pipelines (larger jobs run stage by stage)",
            "meshd.scheduler.jobs:PARTS_MAX",
        ),
        Limit(
            "running jobs that one daemon has accepted",
            "meshd.scheduler.jobs:JOBS_MAX",
            "",
            "book-full",
        ),
        Limit(
            "jobs whose state a node replicates for other nodes",
            "meshd.scheduler.jobs:REPLICATED_JOBS_MAX",
        ),
        Limit(
            "nodes that replicate the state of one job (guardians)",
            "protocols:GUARDIANS_MAX",
            "",
            "bad-job",
        ),
        Limit(
            "shards that a node queues beyond its slots",
            "meshd.scheduler.placement:QUEUE_MAX",
            "",
            "queue-full",
        ),
        Limit("failures of one shard before its job fails", "meshd.scheduler.jobs:FAILURES_MAX"),
        Limit(
            "standard error retained for one job",
            "meshd.scheduler.jobs:LOG_CHARS_MAX",
            "characters",
        ),
        Limit("results that one node stores", "meshd.scheduler.jobs:RESULTS_MAX", "", "sink-full"),
        Limit("ended jobs in a daemon's usage ledger", "meshd.scheduler.jobs:LEDGER_ENTRIES_MAX"),
        Limit(
            "standing jobs that one daemon has started",
            "meshd.scheduler.standing:STANDING_JOBS_MAX",
            "",
            "standing-full",
        ),
        Limit(
            "standing jobs that one node runs",
            "meshd.scheduler.standing:ORDERS_MAX",
            "",
            "standing-full",
        ),
        Limit(
            "waiting files and results of a standing job on one node",
            "meshd.scheduler.standing:BACKLOG_MAX",
            "",
            "standing-full",
        ),
        Limit(
            "unreleased results of one standing job",
            "meshd.scheduler.standing:COLLECTED_MAX",
            "",
            "sink-full",
        ),
        Limit(
            "running services on one daemon",
            "meshd.scheduler.jobs:SERVICES_MAX",
            "",
            "services-full",
        ),
        Limit(
            "services that a daemon remembers, running or not",
            "meshd.scheduler.jobs:SERVICES_KEPT_MAX",
        ),
        Limit(
            "files that one process of a command has open",
            "meshd.host.workers:FILES_MAX",
            "",
            "open-files-limit",
        ),
        Limit(
            "other files that one shard returns from `out/`",
            "meshd.host.workers:OUT_FILES_BYTES_MAX",
            "bytes",
            "out-files-limit",
        ),
        Limit(
            "a node's cache of compiled WebAssembly",
            "meshd.host.workers:COMPILED_BYTES_MAX",
            "bytes",
        ),
        Limit("wheels in a Python environment", "protocols:WHEELS_MAX", "", "bad-requirement"),
        Limit("platforms for which a job has wheels", "protocols:PLATFORMS_MAX"),
        Limit("a script for `meshd run`", "meshd.cli:SCRIPT_BYTES_MAX", "bytes", "bad-script"),
        Limit(
            "seconds to compile one module", "meshd.host.workers:COMPILE_S_MAX", "", "bad-module"
        ),
        Limit(
            "memory to compile one module",
            "meshd.host.workers:COMPILER_BYTES_MAX",
            "bytes",
            "bad-module",
        ),
        Limit("models that a worker process keeps loaded", "meshd.host.workers:MODELS_MAX"),
        Limit(
            "total size of the models that a worker process keeps loaded",
            "meshd.host.workers:BYTES_MAX",
            "bytes",
        ),
    ),
    "Container images": (
        Limit(
            "size of an image's archive, and of the files in all its layers",
            "meshd.host.images:IMAGE_BYTES_MAX",
            "bytes",
            "image-too-large",
        ),
        Limit(
            "files, folders, links and whiteouts in all layers of an image",
            "meshd.host.images:IMAGE_ENTRIES_MAX",
            "",
            "image-too-large",
        ),
        Limit("layers of an image", "protocols:LAYERS_MAX", "", "image-too-large"),
        Limit(
            "entries in an image's archive, outside its layers",
            "meshd.host.images:ARCHIVE_ENTRIES_MAX",
            "",
            "image-too-large",
        ),
        Limit(
            "indexes and manifests in a layout or an archive",
            "meshd.host.images:MANIFESTS_MAX",
            "",
            "image-too-large",
        ),
        Limit(
            "size of an index, a manifest or a configuration",
            "meshd.host.images:DOCUMENT_BYTES_MAX",
            "bytes",
            "image-too-large",
        ),
        Limit(
            "length of a path in an image",
            "meshd.host.images:IMAGE_PATH_BYTES_MAX",
            "bytes",
            "bad-image",
        ),
        Limit(
            "symbolic links in one path of a layer",
            "meshd.host.images:SYMLINKS_MAX",
            "",
            "bad-image",
        ),
        Limit(
            "extended tar headers of one entry",
            "meshd.host.images:HEADER_BYTES_MAX",
            "bytes",
            "bad-image",
        ),
    ),
    "Executors": (
        Limit("executors on one daemon", "meshd.apps.executor:EXECUTORS_MAX", "", "executors-full"),
        Limit("workers of one executor", "meshd.apps.executor:WORKERS_MAX"),
        Limit("data sent with a package", "meshd.apps.executor:PACKAGE_DATA_BYTES_MAX", "bytes"),
        Limit("files sent with a package", "meshd.apps.executor:PACKAGE_FILES_MAX"),
        Limit(
            "files of other workers' calls that a worker holds",
            "meshd.apps.executor:FORWARDED_BYTES_MAX",
            "bytes",
        ),
        Limit("subfolders that a worker mirrors", "meshd.apps.executor:MIRRORED_FOLDERS_MAX"),
        Limit(
            "workers that one call may kill", "meshd.apps.executor:KILLS_MAX", "", "worker-killed"
        ),
    ),
    "Blobs": (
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
            "blobs pinned with `meshd blob keep`", "meshd.network.blobs:KEPT_MAX", "", "kept-full"
        ),
        Limit("published files of one node", "meshd.network.files:PUBLISHED_MAX", "", "files-full"),
        Limit("files of other nodes that a node lists", "meshd.network.files:LISTED_MAX"),
        Limit("watched folders", "meshd.apps.files:WATCHES_MAX", "", "watches-full"),
        Limit(
            "blob downloads, running or not", "meshd.network.blobs:FETCHES_MAX", "", "fetches-full"
        ),
        Limit("nodes to download from", "meshd.network.blobs:SOURCES_MAX", "", "fetches-full"),
        Limit(
            "pushed blobs that wait for a contact (others are requested)",
            "meshd.network.blobs:PUSHES_WAITING_MAX",
        ),
        Limit(
            "concurrent blob downloads from one node (others wait)",
            "meshd.network.blobs:FROM_ONE_MAX",
        ),
    ),
    "Links and gossip": (
        Limit("orbit states in a daemon's extended plan", "meshd.daemon:STATES_MAX"),
        Limit(
            "size of one frame on a link", "protocols:FRAME_BYTES_MAX", "bytes", "frame-too-long"
        ),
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
        Limit("libp2p streams with one peer", "meshd.host.adapters:STREAMS_PER_PEER_MAX"),
        Limit(
            "unread data received from one peer", "meshd.host.adapters:UNREAD_PER_PEER_MAX", "bytes"
        ),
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
        Limit(
            "nodes that are remembered for dialling back", "meshd.network.forwarding:CALLERS_MAX"
        ),
        Limit(
            "signed statements in the gossip table",
            "meshd.network.gossip:TABLE_MAX",
            "",
            "gossip-table-full",
        ),
    ),
    "Requests": (
        Limit(
            "body of a control API request, other than a blob",
            "meshd.daemon.api:BODY_BYTES_MAX",
            "bytes",
            "body-too-large",
        ),
        Limit(
            "query string of a request", "meshd.daemon.api:QUERY_BYTES_MAX", "bytes", "bad-request"
        ),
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
        Limit("daemons of `meshd local up`", "meshd.cli:LOCAL_NODES_MAX", "", "usage"),
        Limit("events retained for `meshd events`", "meshd.daemon:ROWS_MAX"),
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
    ),
    "Constellations and routes": (
        Limit("satellites in a constellation", "meshd.orbits.sky:SATELLITES_MAX", "", "bad-shell"),
        Limit(
            "distance of a screening", "meshd.queries.conjunctions:DISTANCE_KM_MAX", "km", "usage"
        ),
        Limit("planned outages of one node", "protocols:OUTAGES_MAX", "", "outages-full"),
        Limit("reason for an outage", "protocols:REASON_BYTES_MAX", "bytes", "bad-outage"),
        Limit("nodes with planned outages", "meshd.routing:SCHEDULES_MAX", ""),
        Limit("nodes whose clock offsets are remembered", "meshd.routing:OFFSETS_MAX", ""),
        Limit(
            "period of a screening",
            "meshd.queries.conjunctions:SCREENING_DAYS_MAX",
            "days",
            "usage",
        ),
        Limit(
            "element sets in one file",
            "meshd.orbits.sky:CATALOG_ELEMENTS_MAX",
            "",
            "catalog-too-large",
        ),
        Limit(
            "state vectors in all ephemerides together",
            "meshd.orbits.sky:STATES_MAX",
            "",
            "ephemeris-too-large",
        ),
        Limit(
            "satellites up to which a constellation of several shells uses the `fitted` policy by "
            "default",
            "meshd.orbits.contacts:FITTED_MAX",
        ),
        Limit(
            "acquisition time under the `lattice` policy",
            "meshd.orbits.contacts:LATTICE_ACQUISITION_MAX_NS",
            "ns",
            "bad-policy",
        ),
        Limit(
            "searches for one timeline on a lattice, one for each second or step",
            "meshd.queries:TIMELINE_SEARCHES_MAX",
            "",
            "bad-step",
        ),
        Limit(
            "contacts of a station that `meshd links` lists on a lattice, by an estimate",
            "meshd.queries:LATTICE_CONTACTS_MAX",
            "",
            "bad-duration",
        ),
        Limit(
            "period of `meshd topology` on a lattice",
            "meshd.orbits.lattice:TOPOLOGY_SPAN_MAX_NS",
            "ns",
            "bad-duration",
        ),
        Limit(
            "GeoJSON file of a region",
            "meshd.host.adapters:GEOJSON_BYTES_MAX",
            "bytes",
            "unreadable-file",
        ),
        Limit(
            "characters of a region's encoded outline, after it has been simplified",
            "protocols:OUTLINE_CHARS_MAX",
            "",
            "bad-region",
        ),
        Limit("degrees of a region's border", "meshd.orbits.sky:BORDER_DEG_MAX", "", "bad-region"),
        Limit(
            "period of `meshd region show` on a lattice",
            "meshd.orbits.lattice:REGION_SPAN_MAX_NS",
            "ns",
            "bad-duration",
        ),
        Limit(
            "satellites of a lattice over a queried region at once",
            "meshd.orbits.lattice:OVERHEAD_MAX",
            "",
            "bad-region",
        ),
        Limit(
            "passes over a region that are listed on a lattice, by an estimate",
            "meshd.orbits.lattice:PASSES_MAX",
            "",
            "bad-duration",
        ),
        Limit(
            "contacts in one contact plan",
            "meshd.orbits.contacts:CONTACTS_MAX",
            "",
            "plan-too-large",
        ),
        Limit(
            "stations that terrestrial links join",
            "meshd.orbits.contacts:TERRESTRIAL_STATIONS_MAX",
            "",
            "bad-policy",
        ),
        Limit(
            "contacts in an HDTN contact plan",
            "meshd.queries.interchange:CONTACTS_MAX",
            "",
            "plan-too-large",
        ),
        Limit(
            "lines in an ION contact plan",
            "meshd.queries.interchange:LINES_MAX",
            "",
            "plan-too-large",
        ),
        Limit(
            "node number or time in an exported HDTN plan",
            "meshd.queries.interchange:INTEGER_MAX",
            "",
            "bad-plan",
        ),
        Limit(
            "starts and ends of contacts at which a route on an imported plan is checked",
            "meshd.queries:ROUTE_EDGES_MAX",
        ),
        Limit("time span of one query", "meshd.orbits.contacts:SPAN_MAX_NS", "ns", "bad-duration"),
        Limit(
            "memory budgeted for a contact plan, per site and hour",
            "meshd.host.adapters:SITE_HOUR_BYTES",
            "bytes",
            "plan-too-large",
        ),
        Limit(
            "size of an orbit file after decompression",
            "meshd.host.adapters:FILE_BYTES_MAX",
            "bytes",
            "unreadable-file",
        ),
        Limit(
            "size of a scenario file", "sim.scenario:SCENARIO_BYTES_MAX", "bytes", "bad-scenario"
        ),
        Limit("runs in a sweep (settings times seeds)", "sim.sweep:TRIALS_MAX", "", "bad-scenario"),
        Limit(
            "fixed nodes of a scenario's job", "sim.scenario:FIXED_NODES_MAX", "", "bad-scenario"
        ),
        Limit(
            "size of a script's transfer",
            "meshd.network.letters:LANE_BYTES_MAX",
            "bytes",
            "bad-scenario",
        ),
        Limit(
            "members of a scenario that uses cables", "sim.scenario:CABLED_MAX", "", "bad-scenario"
        ),
        Limit(
            'nodes in a scenario without `roster = "all"`',
            "sim.scenario:GOSSIPING_MAX",
            "",
            "bad-scenario",
        ),
        Limit(
            'sites of a simulated lattice with `whole = "all"`',
            "sim.scenario:WHOLE_LATTICE_MAX",
            "",
            "bad-scenario",
        ),
        Limit(
            "whole nodes at once in a simulated lattice", "sim:WHOLE_NODES_MAX", "", "bad-scenario"
        ),
        Limit("alternative routes (`--paths`)", "meshd.queries:ALTERNATIVES_MAX", "", "bad-count"),
        Limit(
            "how far in the future new orbital elements may take effect",
            "meshd.orbits.sky:AHEAD_MAX_NS",
            "ns",
            "bad-time",
        ),
    ),
    "Served models": (
        Limit(
            "models that one daemon controls", "meshd.apps.serving:MODELS_MAX", "", "services-full"
        ),
        Limit("standby controllers of one model", "protocols:STANDBYS_MAX"),
        Limit(
            "models for which one daemon is a standby controller", "meshd.apps.serving:GROUPS_MAX"
        ),
        Limit("ended models that one daemon remembers", "meshd.apps.serving.logic:TOMBSTONES_MAX"),
        Limit(
            "places over which one model is served",
            "meshd.apps.serving:PLACES_MAX",
            "",
            "bad-request",
        ),
        Limit(
            "daemons that use one model", "meshd.apps.serving.logic:CLIENTS_MAX", "", "not-running"
        ),
        Limit("pipeline stages of a language model", "protocols:MODEL_STAGES_MAX", "", "bad-model"),
        Limit(
            "size of an unsplit model, or of one stage",
            "protocols:BLOB_BYTES_MAX",
            "bytes",
            "file-too-large",
        ),
        Limit(
            "size of one frame or of its answer",
            "protocols:TENSORS_BYTES_MAX",
            "bytes",
            "bad-input",
        ),
        Limit(
            "texts in one request for embeddings", "meshd.apps.serving:TEXTS_MAX", "", "bad-request"
        ),
        Limit(
            "length of a text to embed",
            "meshd.apps.serving:TEXT_CHARS_MAX",
            "characters",
            "bad-request",
        ),
        Limit(
            "tokens in one request for embeddings",
            "meshd.apps.serving:REQUEST_TOKENS_MAX",
            "",
            "bad-request",
        ),
        Limit(
            "frames that one client has in flight",
            "meshd.apps.serving:WINDOW_MAX",
            "",
            "bad-request",
        ),
        Limit(
            "frame streams and chat responses in progress at one daemon",
            "meshd.apps.serving:SESSIONS_MAX",
            "",
            "watchers-full",
        ),
        Limit(
            "replicas for each slot of a node",
            "meshd.apps.serving:REPLICAS_A_SLOT_MAX",
            "",
            "replicas-full",
        ),
        Limit(
            "requests queued at one replica", "meshd.apps.serving:QUEUED_MAX", "", "replica-busy"
        ),
        Limit(
            "chat responses that one stage generates concurrently",
            "meshd.apps.serving.logic:ANSWERS_MAX",
        ),
        Limit(
            "requests to one language model that wait at a daemon",
            "meshd.apps.serving.logic:WAITING_ANSWERS_MAX",
            "",
            "replica-busy",
        ),
        Limit(
            "KV caches at one stage, with retained prefixes", "meshd.apps.serving.logic:CACHES_MAX"
        ),
        Limit(
            "choices in one request to a language model",
            "meshd.apps.serving:CHOICES_MAX",
            "",
            "bad-request",
        ),
    ),
    "Tunnels": (
        Limit(
            "streams of one service on one daemon", "meshd.daemon:STREAMS_MAX", "", "streams-full"
        ),
        Limit(
            "streams of one service with one node", "meshd.daemon:FROM_ONE_MAX", "", "streams-full"
        ),
        Limit(
            "UDP senders to one node before an old one is evicted", "meshd.daemon:UDP_SENDERS_MAX"
        ),
        Limit("saved forwards", "meshd.apps.tunnels:FORWARDS_MAX", "", "forwards-full"),
        Limit("unread data in one stream (the receive window)", "protocols:WINDOW_BYTES", "bytes"),
        Limit(
            "time without a response before a stream fails",
            "protocols:SILENCE_MAX_NS",
            "ns",
            "time-out",
        ),
        Limit("exposed targets", "meshd.apps.tunnels:EXPOSURES_MAX", "", "exposures-full"),
    ),
    "Studies": (
        Limit("cities", "sim.research:CITIES_MAX", "", "bad-count"),
        Limit(
            "satellites in a fleet report",
            "sim.research:FLEET_SATELLITES_MAX",
            "",
            "study-too-large",
        ),
        Limit(
            "source and destination pairs in a traffic demand",
            "sim.research:PAIRS_MAX",
            "",
            "bad-demand",
        ),
        Limit("rows of `pairs.csv` with the column `path`", "sim.research:PATH_ROWS_MAX", "", ""),
        Limit("positions in a track file", "sim.research:FIXES_MAX", "", "bad-track"),
        Limit("paths for each pair, or for a transfer", "sim.research:PATHS_MAX", "", "bad-count"),
        Limit("time steps in a traffic study", "sim.research:INSTANTS_MAX", "", "bad-step"),
        Limit(
            "pairs multiplied by time steps", "sim.research:PAIR_ROWS_MAX", "", "study-too-large"
        ),
        Limit(
            "sources multiplied by directed links, with `--optimum links`",
            "sim.research:ARC_FLOWS_MAX",
            "",
            "study-too-large",
        ),
        Limit(
            "packets simulated to check a flow result", "sim.research:PACKETS_MAX", "", "bad-count"
        ),
        Limit("user terminals", "sim.research:TERMINALS_MAX", "", "bad-count"),
        Limit("time slots in a study of terminals", "sim.research:SLOTS_MAX", "", "bad-step"),
        Limit(
            "individually followed terminals multiplied by time slots",
            "sim.research:FOLLOWED_ROWS_MAX",
            "",
            "study-too-large",
        ),
        Limit("lost pings in a row in a log", "sim.research:LOST_MAX", "", "bad-measurements"),
        Limit("time steps in a path trace", "sim.research:STEPS_MAX", "", "bad-step"),
        Limit("lines in a Mahimahi trace", "sim.research:OPPORTUNITIES_MAX", "", "study-too-large"),
        Limit(
            "length of a Mahimahi trace that the emulator replays",
            "sim.emulator:TRACE_MS_MAX",
            "ms",
            "bad-path-trace",
        ),
    ),
    "Operators": (
        Limit(
            "operators that one daemon trusts", "meshd.core.trust:OPERATORS_MAX", "", "bad-trust"
        ),
        Limit(
            "revoked certificates of one operator", "protocols:REVOKED_MAX", "", "revocations-full"
        ),
        Limit("length of a capability token", "protocols:CAPABILITY_CHARS_MAX", "characters"),
    ),
}
"""The documented limits, grouped by section of the page."""

INTRODUCTION = """\
Every queue, table and message has a maximum size, so nothing grows without bound. A request that
would exceed a limit either waits or is rejected with an [error code](errors.md). The limits on this
page are fixed. The configurable ones (slots, disk space for blobs and the size of a recording) are
in [Configuration](config.md), and the limits on individual message fields are in
[Protocol](protocol.md)."""
"""The opening text of the limits page."""


def render() -> str:
    """Return the limits page as Markdown."""
    sections = [
        part
        for title, limits in LIMITS.items()
        for part in (
            f"## {title}",
            table(
                ("limit", "value", "error code"),
                (
                    (limit.what, with_units(constant(limit.name), limit.unit), code(limit.refusal))
                    for limit in limits
                ),
            ),
        )
    ]
    return page(
        "Limits", "the constants named in `tests/docs/reference_limits.py`", INTRODUCTION, *sections
    )
