"""The size limits of messages, and the types that enforce them while decoding."""

from __future__ import annotations

from typing import Annotated, TypeAlias

from msgspec import Meta

from protocols.types import Cid, JobId, NodeId, PacketId

PAYLOAD_BYTES_MAX = 196_608
"""The payload of one packet; with its header it fits a frame (`FRAME_BYTES_MAX`)."""

PACKET_TAIL_BYTES_MAX = 4_096
"""The fields that later releases may append to a packet."""

LETTER_BYTES_MAX = PAYLOAD_BYTES_MAX - 1_024
"""The body of a letter; with its fields it fits a payload."""

CHUNK_BYTES_MAX = 131_072
"""A piece of a blob: half a yamux window. Smaller ones cost each hop as much and carry less."""

WANT_BYTES_MAX = 8 * CHUNK_BYTES_MAX
"""One request for a blob: eight pieces."""

PUSHED_BYTES_MAX = 16_384
"""A blob up to this size may be sent to a node that will need it, without a request."""

BLOB_BYTES_MAX = 1 << 30

FILE_PART_BYTES = 1 << 28
FILE_PARTS_MAX = 512
FILE_BYTES_MAX = FILE_PARTS_MAX * FILE_PART_BYTES
"""A file above the size of a blob is cut into parts (`manifest.py`)."""

PUT_BYTES_MAX = 1 << 28
"""A blob from a client: less than a node may fetch, since any client may send it."""

RECORD_BYTES_MAX = 16_384
PACKET_ID_MAX = 40
PARCEL_PARTS_MAX = 256
"""Payloads in one packet."""

HOP_LIMIT_MAX = 64
HAUL_BYTES_MAX = 1 << 50
DEAD_LINKS_MAX = 16
DIGEST_ENTRIES_MAX = 1_000
DIGEST_SPANS_MAX = 256
HOPS_EVERYWHERE = 255
RECORDS_MAX = 256
ADDRESSES_MAX = 8
LABELS_MAX = 16
STANDING_MAX = 256
SUSPICIONS_MAX = 256
TLE_LINE_MAX = 80
SPEED_MIN = 0.001
SPEED_MAX = 1_000_000.0
CERTIFICATE_BYTES_MAX = 1_024
ROLES_MAX = 8
FEATURES_MAX = 64
REVOKED_MAX = 1_024
CAPABILITY_CHARS_MAX = 8_192
SHARDS_MAX = 10_000
SLOTS_MAX = 65_536
WORK_NS_MAX = 86_400 * 1_000_000_000
"""A day: the longest estimate for one shard."""

SHARDS_RENEWED_MAX = 1_024
BID_SLOTS_MAX = 16
"""Slots in one bid."""

STAGES_MAX = 64
INPUTS_MAX = 1_000
"""Outputs of other shards that one shard reads: with their nodes they fit an offer."""

FILES_MAX = 64
OUTPUTS_MAX = 1_000
TEXT_MAX = 1_024
GUARDIANS_MAX = 7
ROW_BYTES_MAX = 65_536
PARTS_MAX = 64
"""Messages for one state of a job's record."""

STDERR_CHARACTERS_MAX = 4_096
"""Characters of standard error in one message."""

Node_: TypeAlias = Annotated[NodeId, Meta(min_length=1, max_length=64)]
Packet_: TypeAlias = Annotated[PacketId, Meta(min_length=1, max_length=PACKET_ID_MAX)]
Job_: TypeAlias = Annotated[JobId, Meta(min_length=1, max_length=40)]
Cid_: TypeAlias = Annotated[Cid, Meta(min_length=59, max_length=59)]
Name: TypeAlias = Annotated[str, Meta(max_length=128)]
Code: TypeAlias = Annotated[str, Meta(max_length=64)]
Text: TypeAlias = Annotated[str, Meta(max_length=TEXT_MAX)]
Count: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 40)]
Slots: TypeAlias = Annotated[int, Meta(ge=0, le=SLOTS_MAX)]
WorkNanoseconds: TypeAlias = Annotated[int, Meta(ge=0, le=WORK_NS_MAX)]
Nanoseconds: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 62)]
Epoch: TypeAlias = Annotated[int, Meta(ge=1, le=1 << 41)]
"""Of a lease: it includes the term of the job's leader."""
ShardIndex: TypeAlias = Annotated[int, Meta(ge=0, lt=SHARDS_MAX)]
