"""Records a node's events with their timestamps, and a checksum of each effect, for replay.

A node's decisions depend only on its configuration, its random seed and its events, so
`sim/replay.py` can reproduce them exactly. A recording contains all data that the node received,
forwarded and stored, and the signatures that it made, but not its private key. The payloads that
the node sent or received are in plain text, and those that it relayed are as it saw them.

| module     | what it does                                                |
|------------|-------------------------------------------------------------|
| `entries`  | defines the entries of a recording; read this first         |
| `journal`  | records a running node                                      |
| `cipher`   | records and replays encryption and decryption               |
| `events`   | encodes and decodes events                                  |
| `plans`    | encodes and decodes contact plans, bit for bit              |
| `stream`   | defines the file format: compressed blocks with checksums   |
| `tags`     | lists the names under which events and effects are stored   |
"""

from meshd.node.recording.entries import (
    Entry,
    RecordedEvent,
    RecordedPlan,
    RecordingEnd,
    RecordingHeader,
)
from meshd.node.recording.events import events_of
from meshd.node.recording.journal import Journal, summary
from meshd.node.recording.stream import MAGIC, BlockWriter, read

__all__ = [
    "MAGIC",
    "BlockWriter",
    "Entry",
    "Journal",
    "RecordedEvent",
    "RecordedPlan",
    "RecordingEnd",
    "RecordingHeader",
    "events_of",
    "read",
    "summary",
]
