"""Lists the limits of jobs, images, executors and served models."""

from tests.docs.limit_row import Limit

JOBS = (
    Limit("characters in a job file", "meshd.host.jobfiles:DOCUMENT_BYTES_MAX", "", "bad-job-file"),
    Limit("stages in a job file", "protocols:STAGES_MAX", "", "bad-job-file"),
    Limit("shards in one job", "protocols:SHARDS_MAX", "", "bad-job"),
    Limit("independent shards in a lattice job", "protocols:SPLIT_SHARDS_MAX", "", "bad-job"),
    Limit(
        "specification of such a job",
        "meshd.scheduler.jobs:SPLIT_BYTES_MAX",
        "bytes",
        "bad-job",
    ),
    Limit("stages in a `JobSpec`, in addition to the first", "protocols:STAGES_MAX", "", "bad-job"),
    Limit("outputs of other shards that one shard reads", "protocols:INPUTS_MAX", "", "bad-job"),
    Limit(
        "files that one stage lists (more travel as one archive, except with a model)",
        "protocols:FILES_MAX",
        "",
        "bad-job",
    ),
    Limit("time limit or estimate of a shard", "protocols:WORK_S_MAX", "s", "bad-job-file"),
    Limit("deadline of a job", "protocols:DEADLINE_S_MAX", "s", "bad-job-file"),
    Limit("memory that a node offers", "meshd.host:MEMORY_MB_MAX", "MiB", "bad-config"),
    Limit("compute speed that a node declares", "protocols:DECLARED_SPEED_MAX", "", "bad-config"),
    Limit("nodes that a job's placement names", "protocols:NAMED_NODES_MAX", "", "bad-job"),
    Limit("nodes whose speeds a coordinator fits", "meshd.scheduler.placement:FITTED_NODES_MAX"),
    Limit("seconds for which a strict submission waits", "meshd.daemon.api:STRICT_S_MAX"),
    Limit("ids that a node keeps of jobs that have left it", "meshd.scheduler.jobs:DEPARTED_MAX"),
    Limit("tries to get a missed job's end or results", "meshd.scheduler.jobs:OUTCOME_TRIES_MAX"),
    Limit(
        "incomplete jobs through which `reuse` looks",
        "meshd.scheduler.jobs:REUSED_JOBS_MAX",
        "",
        "",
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
        "ended jobs among those, from which each new job evicts one",
        "meshd.scheduler.jobs:ENDED_REPLICAS_MAX",
    ),
    Limit(
        "running jobs that a coordinator gives one guardian whose presence it lacks",
        "meshd.scheduler.jobs:UNKNOWN_GUARDIAN_JOBS_MAX",
    ),
    Limit("one sleep of an idle Raft group", "meshd.scheduler.replication:SLEEP_MAX_NS", "ns"),
    Limit(
        "elections that a node runs at a time (others wait)", "meshd.scheduler.jobs:ELECTIONS_MAX"
    ),
    Limit(
        "jobs that search for guardians at the usual interval", "meshd.scheduler.jobs:SEARCHES_MAX"
    ),
    Limit("users whose recent use a coordinator records", "meshd.scheduler.placement:USERS_MAX"),
    Limit(
        "nodes that replicate the state of one job (guardians)",
        "protocols:GUARDIANS_MAX",
        "",
        "bad-job",
    ),
    Limit(
        "shards that wait for a node's GPUs",
        "meshd.scheduler.placement:GPU_QUEUE_MAX",
        "",
        "queue-full",
    ),
    Limit(
        "shards that a node queues beyond its slots",
        "meshd.scheduler.placement:QUEUE_MAX",
        "",
        "queue-full",
    ),
    Limit(
        "undelivered runs of one shard that a node keeps without names",
        "meshd.scheduler.jobs:STAGED_RUNS_MAX",
        "",
        "files-full",
    ),
    Limit("jobs in one question of a restored node", "protocols:SOUGHT_AT_ONCE_MAX"),
    Limit("rows in one answer to a restored node", "protocols:PAGE_ROWS_MAX"),
    Limit("nodes that a restored node polls about one job", "meshd.scheduler.jobs:SOURCES_MAX"),
    Limit("nodes that are polled about a job's predecessor", "meshd.scheduler.jobs:POLLED_MAX"),
    Limit("answers of a service's turn", "protocols:ANSWERS_BYTES_MAX", "bytes", "bad-answers"),
    Limit("characters kept of a turn's standard error", "protocols:TURN_STDERR_MAX"),
    Limit("superseded states of a service in a node's cache", "meshd.network:STATES_CACHED_MAX"),
    Limit("services whose superseded states a node caches", "meshd.network:CACHED_SERVICES_MAX"),
    Limit("files that one shard publishes", "protocols:OUTPUT_FILES_MAX", "", "out-files-limit"),
    Limit(
        "fetched blobs whose traffic a node remembers until a job is charged for it",
        "meshd.cluster:METERED_BLOBS_MAX",
    ),
    Limit("failures of one shard before its job fails", "meshd.scheduler.jobs:FAILURES_MAX"),
    Limit(
        "standard error retained for one job from its start, and again from its end",
        "meshd.scheduler.jobs:LOG_CHARS_MAX",
        "characters",
    ),
    Limit("stopped runs that a node remembers", "meshd.scheduler.jobs:STOPPED_RUNS_MAX"),
    Limit("nodes that are asked about a job's runs", "meshd.node.requests:ASKED_HOLDERS_MAX"),
    Limit("output in one node's answer", "meshd.scheduler.jobs:REPORTED_TAILS_BYTES_MAX", "bytes"),
    Limit("answers about runs that a node caches", "meshd.scheduler.jobs:QUERIES_MAX"),
    Limit("results that one node stores", "meshd.scheduler.jobs:RESULTS_MAX", "", "sink-full"),
    Limit(
        "nodes behind a lost one, among which a sink still counts as missing",
        "meshd.routing:ISLAND_NODES_MAX",
    ),
    Limit("ended jobs in a node's memory", "meshd.scheduler.jobs:RECENT_JOBS_MAX"),
    Limit(
        "archived attempts at jobs", "meshd.scheduler.jobs:ARCHIVED_JOBS_MAX", "", "job-forgotten"
    ),
    Limit("removals of jobs that await one node", "meshd.scheduler.jobs:REMOVALS_MAX"),
    Limit("removed jobs whose remover a node remembers", "meshd.scheduler.jobs:REMOVERS_MAX"),
    Limit("runs of a shard that meet damage at no cost", "meshd.scheduler.jobs:DAMAGES_MAX"),
    Limit("ended jobs in a daemon's usage ledger", "meshd.scheduler.jobs:LEDGER_ENTRIES_MAX"),
    Limit(
        "resident programs that one node runs",
        "meshd.scheduler.residents:RESIDENTS_MAX",
        "",
        "resident-full",
    ),
    Limit(
        "running and stopped resident programs on one node",
        "meshd.scheduler.residents:RECORDS_MAX",
        "",
        "resident-full",
    ),
    Limit(
        "resident programs that one daemon has started",
        "meshd.scheduler.residents:PROGRAMS_MAX",
        "",
        "resident-full",
    ),
    Limit("recent commands beside programs on one node", "meshd.scheduler.jobs:COMMANDS_MAX"),
    Limit("all commands beside programs on one node", "meshd.scheduler.jobs:ALL_COMMANDS_MAX"),
    Limit("characters of a secret", "protocols:SECRET_CHARS_MAX", "", "bad-job"),
    Limit("characters of a program's masked values", "meshd.scheduler.residents:MASKED_CHARS_MAX"),
    Limit("versions in a resident program's history", "meshd.scheduler.residents:VERSIONS_MAX"),
    Limit("masked values of a program's secrets", "meshd.scheduler.residents:MASKED_VALUES_MAX"),
    Limit(
        "nodes of one resident program",
        "meshd.scheduler.residents:NODES_MAX",
        "",
        "bad-job",
    ),
    Limit("metrics of one resident program", "protocols:METRICS_MAX", "", "bad-request"),
    Limit("characters in a metric's name", "protocols:METRIC_NAME_CHARS_MAX", "", "bad-request"),
    Limit(
        "ports of one resident program",
        "protocols:RESIDENT_PORTS_MAX",
        "",
        "bad-job",
    ),
    Limit(
        "services that one resident program may ask",
        "protocols:RESIDENT_SERVICES_MAX",
        "",
        "bad-job",
    ),
    Limit(
        "standing jobs that one daemon has started",
        "meshd.scheduler.standing:STANDING_JOBS_MAX",
        "",
        "standing-full",
    ),
    Limit(
        "removed standing jobs of which a daemon can tell a node that was away",
        "meshd.scheduler.standing:ENDED_JOBS_MAX",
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
        "percentage of a node's blob store that those may take",
        "meshd.scheduler.standing:BACKLOG_PERCENT_MAX",
        "",
        "standing-full",
    ),
    Limit(
        "repeated runs of a standing job's file because of damage",
        "meshd.scheduler.standing:DAMAGES_MAX",
        "",
        "blob-damaged",
    ),
    Limit(
        "nodes that are asked for a standing job's damaged blob",
        "meshd.scheduler.standing:ASKED_MAX",
    ),
    Limit(
        "requests for a standing job's damaged blob to a node that has no good copy",
        "meshd.scheduler.standing:DENIALS_MAX",
        "",
        "blob-damaged",
    ),
    Limit(
        "unreleased results of one standing job",
        "meshd.scheduler.standing:COLLECTED_MAX",
        "",
        "sink-full",
    ),
    Limit(
        "running services on one daemon",
        "meshd.scheduler.services:SERVICES_MAX",
        "",
        "services-full",
    ),
    Limit(
        "services that a daemon remembers, running or not",
        "meshd.scheduler.services:SERVICES_KEPT_MAX",
    ),
    Limit(
        "removed services of which a daemon can tell a guardian that was away",
        "meshd.scheduler.services:REMOVED_SERVICES_MAX",
    ),
    Limit(
        "request ids in a saved state", "meshd.scheduler.services:SAVED_IDS_MAX", "", "bad-service"
    ),
    Limit(
        "size of the request ids of a saved state",
        "meshd.scheduler.services:SAVED_BYTES_MAX",
        "bytes",
        "bad-service",
    ),
    Limit("turns in the log of a service", "meshd.scheduler.services:LOGGED_TURNS_MAX"),
    Limit("characters in a request to a service", "protocols:TEXT_MAX", "", "bad-request"),
    Limit("words of a command", "protocols:ARGUMENTS_MAX"),
    Limit("requests in one turn of a service", "meshd.scheduler.services:TAKEN_MAX"),
    Limit(
        "states and new programs of services that a node keeps for transfers in progress",
        "meshd.scheduler.services:BLOB_LEASES_MAX",
    ),
    Limit("services that one node reports as ended by a revocation", "protocols:STARTED_MAX"),
    Limit(
        "standard error that a shard logs from its start, and again from its end",
        "meshd.host.workers:STDERR_BYTES_MAX",
        "bytes",
    ),
    Limit(
        "request ids that a service with guardians remembers, at least",
        "meshd.scheduler.services:SEALED_IDS_MIN",
    ),
    Limit(
        "recent requests with an id, and as many without one, whose answers it remembers",
        "meshd.scheduler.services:REQUEST_IDS_MAX",
    ),
    Limit(
        "characters in the id of a request to a service",
        "protocols:REQUEST_ID_MAX",
        "",
        "bad-request",
    ),
    Limit(
        "seconds of waiting for a service with guardians",
        "meshd.node.requests:CALL_WAIT_S_MAX",
        "",
        "bad-request",
    ),
    Limit(
        "files that one process of a command has open",
        "meshd.host.workers:FILES_MAX",
        "",
        "open-files-limit",
    ),
    Limit(
        "named semaphores and shared memory objects of a command without namespaces",
        "meshd.host.workers.sandbox:OBJECTS_MAX",
    ),
    Limit(
        "entries of `/opt` and `/usr/local` that are searched for private files",
        "meshd.host.workers.sandbox:ENTRIES_MAX",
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
    Limit("seconds to compile one module", "meshd.host.workers:COMPILE_S_MAX", "", "bad-module"),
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
)
"""The rows of the limits page for jobs."""

IMAGES = (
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
)
"""The rows of the limits page for container images."""

EXECUTORS = (
    Limit("executors on one daemon", "meshd.apps.executor:EXECUTORS_MAX", "", "executors-full"),
    Limit("workers of one executor", "meshd.apps.executor:WORKERS_MAX"),
    Limit("data sent with a package", "meshd.apps.executor:PACKAGE_DATA_BYTES_MAX", "bytes"),
    Limit("changed variable of a module", "meshd.apps.executor:VALUE_BYTES_MAX", "bytes"),
    Limit("files sent with a package", "meshd.apps.executor:PACKAGE_FILES_MAX"),
    Limit(
        "files of other workers' calls that a worker holds",
        "meshd.apps.executor:FORWARDED_BYTES_MAX",
        "bytes",
    ),
    Limit("subfolders that a worker mirrors", "meshd.apps.executor:MIRRORED_FOLDERS_MAX"),
    Limit("workers that one call may kill", "meshd.apps.executor:KILLS_MAX", "", "worker-killed"),
)
"""The rows of the limits page for executors."""

MODELS = (
    Limit("models that one daemon controls", "meshd.apps.serving:MODELS_MAX", "", "services-full"),
    Limit("standby controllers of one model", "protocols:STANDBYS_MAX"),
    Limit("models for which one daemon is a standby controller", "meshd.apps.serving:GROUPS_MAX"),
    Limit("ended models that one daemon remembers", "meshd.apps.serving.logic:TOMBSTONES_MAX"),
    Limit(
        "places over which one model is served",
        "meshd.apps.serving:PLACES_MAX",
        "",
        "bad-request",
    ),
    Limit("nodes that a model's `--on` matches", "meshd.apps.serving:NODES_MAX", "", "bad-service"),
    Limit("replaced versions of a model that stay loaded", "meshd.apps.serving.logic:RETIRED_MAX"),
    Limit("daemons that use one model", "meshd.apps.serving.logic:CLIENTS_MAX", "", "not-running"),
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
    Limit("file with a prompt", "meshd.cli:PROMPT_BYTES_MAX", "bytes", "unreadable-file"),
    Limit(
        "JSON file of frames, or one line of JSON on standard input (`bad-input`)",
        "meshd.cli:JSON_BYTES_MAX",
        "bytes",
        "unreadable-file",
    ),
    Limit("texts in one request for embeddings", "meshd.apps.serving:TEXTS_MAX", "", "bad-request"),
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
        "time for which a request waits for a server",
        "meshd.apps.serving.servers:WAIT_S",
        "s",
        "time-out",
    ),
    Limit(
        "runs of one request to a server", "meshd.apps.serving.servers:RUNS_MAX", "", "replica-lost"
    ),
    Limit(
        "time for which an unloaded server finishes its requests",
        "meshd.apps.serving.servers:DRAIN_S",
        "s",
    ),
    Limit("replicas of a server whose logs are kept", "meshd.apps.serving.logic:LOGS_MAX"),
    Limit("requests queued at one replica", "meshd.apps.serving:QUEUED_MAX", "", "replica-busy"),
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
    Limit("KV caches at one stage, with retained prefixes", "meshd.apps.serving.logic:CACHES_MAX"),
    Limit(
        "choices in one request to a language model",
        "meshd.apps.serving:CHOICES_MAX",
        "",
        "bad-request",
    ),
)
"""The rows of the limits page for served models."""
