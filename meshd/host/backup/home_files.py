"""Classifies the entries of a home by what a backup and a restore do with them.

An entry that no pattern here matches is the user's, such as a catalogue or an operator's folder.
It is backed up, but a restore never replaces the copy that the node's home still has.
"""

from collections.abc import Iterable
from fnmatch import fnmatchcase

from meshd.host.adapters.home_folder import PROGRAM_DATA, RESIDENT_DATA
from meshd.host.adapters.laboratory_folder import LABORATORY
from meshd.host.adapters.lost_store import RESTORE_MARKER, STORE, USED_MARKER
from meshd.host.adapters.trust_files import ALLOWED, MOVED, OWN_OPERATOR
from meshd.host.moved_home import HOME_PATHS, JOINED_TRUST

KEY = "identity.key"
"""Name of the file with the node's secret key."""

BLOBS = "blobs"
"""Name of the folder of the blob store."""

RESTORED = "restored.json"
"""Name of the file that records the latest restore, for `meshd status`."""

STAGING = ".restoring"
"""Name of the folder, inside a home, in which a restore prepares the new files."""

REPLACED = "before-restore-"
"""Prefix of the numbered folders, inside a home, that keep what a restore has replaced."""

TOMBSTONES = "ended-models.json"
"""Name of the list of ended models, whose newer entries a restore keeps."""

STREAMS = "streams.log"
"""Name of a log that releases up to 0.9.0 may have left in a home. Nothing reads it."""

STATE_FILES = (
    *(KEY, "config.toml", "node.cert", JOINED_TRUST, "sandboxed", "users.json"),
    *(OWN_OPERATOR, ALLOWED, MOVED),
    *("models.json", "model-terms.json", TOMBSTONES, "endpoint.json"),
    *(STREAMS, "exposed.json", "forwards.json", "watches.json", "listening", "interfaces.json"),
    *("passes.json", "elements.json", "sky-site.json", "sky-rules", "sky-rules-?"),
    "config-0.11.toml",
)
"""Patterns of the daemon's small files, which are copied as of the same instant as the store."""

REBUILT = (STORE, f"{STORE}-*", BLOBS, USED_MARKER, RESTORED, HOME_PATHS, "api.sock", "api.path")
"""Patterns of the entries that are not copied as files, but that a restore replaces or removes."""

ROLLED_BACK = (*STATE_FILES, *REBUILT, PROGRAM_DATA)
"""Patterns of all entries that a restore replaces or removes."""

LEFT_ALONE = (
    *("lock", "daemon.log*", "compiled", "environments", "residents", "local-mesh", "lost+found"),
    *(".*.new", f"{STORE}.old-*", f"{REPLACED}*", STAGING, RESTORE_MARKER, LABORATORY),
    RESIDENT_DATA,  # Only `program_folders` copies it, because that follows no program's links.
)
"""Patterns of the logs, caches and leftovers, which are neither backed up nor replaced."""


def matches(name: str, patterns: Iterable[str]) -> bool:
    """Return whether the name of an entry of a home matches one of the patterns."""
    return any(fnmatchcase(name, pattern) for pattern in patterns)
