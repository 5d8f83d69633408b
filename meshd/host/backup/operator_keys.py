"""Carries the key of a node's personal operator through a backup and a restore.

An operator from outside the home is backed up under the name that `carried_name` gives it. A
restore never replaces an operator's key, and makes no second copy beside the user's own.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from meshd.host.adapters.atomic_file import fsync_path
from meshd.host.adapters.certificate_authority import CARD, KEY, CertificateAuthority
from meshd.host.adapters.personal_operator import (
    carried_name,
    default_folder,
    has_operator,
    key_id,
    keys_in,
    own_certificate,
    personal_folder,
)
from meshd.host.adapters.trust_files import read_trust
from meshd.host.backup.manifest import BackupManifest
from meshd.host.config import read_settings
from protocols.errors import MeshError
from protocols.types import NodeId


def certifying_operator(home: Path) -> NodeId | None:
    """Return the operator of the certificate in a home or a backup, or None if none is found."""
    file = ""
    with suppress(MeshError):
        file = str(read_settings(home).get("certificate", ""))
    own = own_certificate(home, file) or own_certificate(home)
    return own.operator if own else None


def outside_folder(home: Path, operator: NodeId, given: Path | None) -> Path | None:
    """Return the folder of a personal operator, or None if it is inside the home or not found.

    Args:
        given: The operator's folder that the user has chosen, which may be an organisation's.
    """
    folders = [personal_folder(home), default_folder()]
    with suppress(MeshError, OSError):
        if given and CertificateAuthority.open(given).book.is_personal:
            folders.append(given)
    found = next((each.resolve() for each in folders if operator in keys_in(each)), None)
    return None if found is None or found.is_relative_to(home.resolve()) else found


def holds_key(root: Path, manifest: BackupManifest, operator: NodeId | None) -> bool:
    """Return whether the backup in the folder `root` has an operator's key."""
    folders = ((root / name).parent for name in manifest.files if Path(name).name == KEY)
    return operator is not None and any(_belongs_to(each, operator) for each in folders)


def _belongs_to(folder: Path, operator: NodeId) -> bool:
    """Compare by the public file if the key is unusable, as in a copy that others may read."""
    if found := keys_in(folder):
        return operator in found
    with suppress(MeshError):
        return read_trust((str(folder / CARD),), None).trusts(operator)
    return False


def protect_operators(home: Path, staging: Path) -> list[str]:
    """Rename each staged operator whose place another has, and list those that the home keeps."""
    for staged in sorted(staging.iterdir()):
        operator = key_id(staged / KEY)
        if operator is None:
            continue
        own = home / staged.name
        carried = staging / carried_name(operator)
        if staged == carried and operator in keys_in(default_folder()):
            shutil.rmtree(staged)  # The user's own copy has the later records.
        elif has_operator(own) and operator not in keys_in(own) and not carried.exists():
            staged.rename(carried)
    return sorted(path.name for path in staging.iterdir() if has_operator(home / path.name))


def settle_operator(home: Path, operator: NodeId | None) -> Path | None:
    """Make a restored operator the personal one of a user who has none, and return its folder."""
    if operator is None:
        return None
    default = default_folder()
    carried = home / carried_name(operator)
    if has_operator(carried) and not os.path.lexists(default):
        with suppress(OSError):  # On another disk it stays in the home, where it is found too.
            default.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            carried.rename(default)
            fsync_path(default.parent)
    folders = (personal_folder(home), default, *sorted(home.iterdir()))
    return next((each for each in folders if operator in keys_in(each)), None)
