"""The labels that keep apart the packet ids of the senders within one node."""

from enum import StrEnum, unique


@unique
class PacketLabel(StrEnum):
    """The sender's part of a packet id. A forwarder drops the second packet with the same id.

    Each sender has a member of its own. A hexadecimal time follows the label in an id, so only a
    label's first character may be a hexadecimal digit. No receiver interprets a label.
    """

    BLOB_REQUESTS = "b"
    BLOB_SERVER = "d"
    BROKER = "m"
    CERTIFICATE_RENEWALS = "n"
    CHECKPOINTS = "ck"
    CHILD_HOST = "v"
    EXECUTOR_SCOUT = "E"
    FILE_LISTINGS = "fl"
    FULL_LINKS = "q"
    HEALTH = "hl"
    JOB_REMOVALS = "rm"
    JOB_SCOUT = "o"
    LEASES = "j"
    LETTERS = "l"
    LINK_COMMANDS = "c"
    MODEL_SCOUT = "M"
    OUTCOME_QUERIES = "oq"
    PARCELS = "k"
    PEER_LOOKUPS = "w"
    POSTED_LETTERS = "p"
    PREDECESSORS = "pw"
    PRESENCE_LOOKUPS = "e"
    PUBLICATIONS = "P"
    PUBLISH_REPLIES = "pj"
    PUBLISH_REQUESTS = "pr"
    RECEIPTS = "r"
    RECOVERY = "R"
    REDIRECTED = "rr"
    REPLICATION = "g"
    RESIDENTS = "rs"
    ROLL_CALLS = "z"
    RUN_QUERIES = "rq"
    SCHEDULER = "y"
    SERVICE_CALLS = "sv"
    SERVICE_REPLICATION = "sg"
    SHARD_RUNNER = "h"
    SIMULATED_APPLICATION = "a"
    SINK = "s"
    SITE_LOOKUPS = "f"
    SPLITTER = "u"
    STANDING_ORDERS = "Q"
    STANDING_REPORTS = "N"
    STREAMS = "x"
    WORK_STEALING = "t"
