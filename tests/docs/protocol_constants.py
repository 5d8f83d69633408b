"""The constants of the protocol, with their values and meanings as the code defines them."""

import ast
import importlib
import inspect
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple

from meshd.base.waits import Backoff
from tests.docs.markdown_tables import defining_module, with_units

CONSTANTS = {
    "protocols": """
        SKY_TTL_NS FRAME_BYTES_MAX PAYLOAD_BYTES_MAX LETTER_BYTES_MAX RUN_BYTES_MAX CHUNK_BYTES_MAX
        PUSHED_BYTES_MAX BLOB_BYTES_MAX RECORD_BYTES_MAX CERTIFICATE_BYTES_MAX CAPABILITY_CHARS_MAX
        REVOKED_MAX ROUTED_HEADER_BYTES_MAX HOP_LIMIT_MAX RULE_VALUE_BYTES_MAX PARCEL_PARTS_MAX
        DEAD_LINKS_MAX DIGEST_ENTRIES_MAX DIGEST_SPANS_MAX RECORDS_MAX SHARDS_MAX SPLIT_SHARDS_MAX
        SPLIT_PARTS_MAX SHARDS_RENEWED_MAX SUSPICIONS_MAX GUARDIANS_MAX PARTS_MAX ROW_BYTES_MAX
        WORK_S_MAX DEADLINE_S_MAX HOLDERS_MAX SOURCED_BLOBS_MAX REFERRALS_MAX UPSTREAM_MAX
        OUTPUT_FILES_MAX ASKED_MAX STAGES_MAX INPUTS_MAX FILES_MAX PACKET_TAIL_BYTES_MAX
        PUT_BYTES_MAX OUTPUTS_MAX
    """,
    "meshd.network.forwarding": """
        HANDSHAKE_NS HEARTBEAT_NS DIAL_TIMEOUT_NS NOT_DIALLED_NS EDGE_NS DIAL_BACKOFF ACK_MARGIN_NS
        RETRY_NS REPLY_WAIT_NS REPORT_LIFETIME_NS PONG_LIFETIME_NS HEARTBEATS HELD_MAX
        HELD_BYTES_MAX FLIGHT_BYTES_MAX LINK_FLIGHT_BYTES_MAX SEEN_MAX TRIES_MAX
    """,
    "meshd.network.gossip": """
        FLUSH_NS RELAY_NS CLOSED_NS ADDED_NS RESPONSE_NS ANTI_ENTROPY_NS FUTURE_MAX_NS REFUSED_NS
        WAITING_MAX REFUSED_MAX NEIGHBOURS_MAX NEIGHBOURHOOD_TTL_NS TABLE_MAX WANTED_MAX
        REQUESTED_MAX LISTING_MAX BEACON_HOPS ROUTINE_HOPS BEACON_TICK_NS
    """,
    "meshd.orbits.sky": """
        ORBIT_TTL_NS
    """,
    "meshd.network.sky": """
        UPLINK_CLAIM_NS AUTHORS_MAX SKY_BYTES_MAX
    """,
    "meshd.network.membership": """
        PRESENCE_TTL_NS SUSPICIONS_TTL_NS MISSED_NS SUSPICION_BACKOFF REFUTED_NS
    """,
    "meshd.routing": """
        LINK_STATE_TTL_NS CARRIED_PRESENCE_BYTES_MAX NEIGHBOURHOOD_HOPS
    """,
    "meshd.cluster": """
        PASS_TOLERANCE_NS
    """,
    "meshd.scheduler.placement": """
        BEACON_PERIOD_NS BEACON_GAP_NS BEACON_TTL_NS BEACON_AGE_MAX_NS KEPT_MAX_NS YIELD_NS
        MESSAGE_LIFETIME_NS QUEUE_MAX
    """,
    "meshd.scheduler.jobs": """
        LEASE_NS SHORT_LEASE_NS CLAIM_WINDOW_NS RENEWAL_GAP_MIN_NS SHIFT_MIN_NS OVERDUE_MIN_NS
        DELIVERY_NS RESTORED_NS ACCEPT_NS LAPSE_NS FOREIGN_SHARE REPLICATED_JOBS_MAX
        RENEWALS_A_LEASE FAILURES_MAX DELIVERIES_MAX
    """,
    "meshd.scheduler.replication": """
        LEADER_HEARTBEAT_NS ELECTION_TIMEOUT_NS GONE_NS
    """,
    "meshd.network.blobs": """
        PIECE_LIFETIME_NS PIECE_MARGIN_NS WINDOW_FIRST WINDOW_MAX
    """,
    "meshd.network.letters": """
        RECEIPT_BACKOFF RECEIPT_LIFETIME_NS BOX_LETTERS_MAX BOX_BYTES_MAX TAKEN_MAX EPOCHS_MAX
        STREAMS_MAX
    """,
    "meshd.host.adapters": """
        FRAME_NS REQUEST_NS END_NS REQUESTS_MAX REQUESTS_PER_PEER_MAX PUTS_MAX
        STREAMS_PER_CONNECTION_MAX UNREAD_PER_PEER_MAX STREAMS_PER_PEER_MAX
    """,
}
"""The names of the timers, sizes and counts that a peer may need, by the package that has them."""

FEATURES = {
    "protocols.link": "RUNS_FEATURE INSTANCE_FEATURE REDIAL_FEATURE SEED_FEATURE",
    "protocols.features": """
        V10 V11 V12 FILES STREAMS DRAINED SICK SHARED OWN_WORK COMMIT SANDBOX MODEL SERVICES
        PYTHON PLATFORM IMAGE ACCELERATOR MEMORY CONFIGURED_MEMORY TRANSFER_MEMORY
    """,
    "protocols.gpus": "GPUS INSTALLED_GPUS",
}
"""The constants that name features, or the prefixes of features, by the module that has them."""


class Constant(NamedTuple):
    """A documented constant of the source."""

    name: str
    value: Any
    module: str
    meaning: str

    @classmethod
    def from_module(cls, module: str, name: str) -> Constant:
        value = getattr(importlib.import_module(module), name)
        return cls(name, value, module, assignment_docs(module)[name])


def constants() -> list[Constant]:
    """Return the constants that `CONSTANTS` names."""
    return [
        Constant.from_module(defining_module(package, name), name)
        for package, names in CONSTANTS.items()
        for name in names.split()
    ]


def features() -> list[Constant]:
    """Return the constants that `FEATURES` names."""
    return [
        Constant.from_module(module, name)
        for module, names in FEATURES.items()
        for name in names.split()
    ]


def value_text(name: str, value: Any) -> str | None:
    """Format the value of a constant for readers, or return None if it is not a simple one."""
    match value:
        case Backoff():
            first, limit = (with_units(delay, "ns") for delay in (value.first_ns, value.limit_ns))
            return f"{first} to {limit}"
        case bytes():
            return f"`{value.decode().encode('unicode_escape').decode()}`"
        case str():
            return f'"{value}"'
        case int() if "NS" in name.split("_"):
            return with_units(value, "ns")
        case int() | float():
            return f"{value:,}"
    return None


@cache
def assignment_docs(module: str) -> dict[str, str]:
    """Return the docstring of each documented constant and type alias of a module."""
    docs = {}
    body = ast.parse(inspect.getsource(importlib.import_module(module))).body
    for node, below in pairwise(body):
        match node, below:
            case (
                ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)),
                ast.Expr(ast.Constant(str(text))),
            ):
                docs[name] = inspect.cleandoc(text)
    return docs
