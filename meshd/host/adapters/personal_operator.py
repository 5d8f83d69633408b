"""The personal operator, which certifies a user's daemons unless they are given another.

The first start of a daemon creates it in the default home. All daemons of one user on one machine
therefore trust each other, and no others.
"""

import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from meshd.host.adapters.atomic_file import unwritable_error
from meshd.host.adapters.certificate_authority import KEY, CertificateAuthority
from meshd.host.adapters.home_folder import HOME_VARIABLE, home_folder
from meshd.host.adapters.identity import load
from meshd.host.adapters.trust_files import ADOPTED, CERTIFICATE, read_adoption, read_certificate
from protocols.certificate import Certificate, decode_certificate
from protocols.errors import MeshError
from protocols.types import NodeId

FOLDER = "operator"
"""Name of the personal operator's folder inside a home."""

NAME = "personal"
"""The name of every personal operator. Other nodes see it, so it says nothing about the user."""


def personal_folder(home: Path) -> Path:
    """Return the folder of the personal operator that belongs to a home, which may not exist yet.

    That is the one in the default home, unless the home has an operator of its own, or a restore
    has brought the operator of its certificate there.
    """
    carried = sorted(home.glob(carried_name(NodeId("????????"))))
    own = own_certificate(home) if carried else None
    folders = [each for each in carried if own and own.operator in keys_in(each)]
    return next(filter(has_operator, [*folders, home / FOLDER]), None) or default_folder()


def default_folder() -> Path:
    """Return the folder of the personal operator in the default home, which may not exist yet."""
    return home_folder(environ={**os.environ, HOME_VARIABLE: ""}) / FOLDER


def carried_name(operator: NodeId) -> str:
    """Return the name of an operator's folder in a backup or a home that is not its own place."""
    return f"{FOLDER}-{operator[-8:]}"


def own_certificate(home: Path, file: str = "") -> Certificate | None:
    """Return the unverified certificate of a home's node, or None if it has no readable one.

    Args:
        file: The setting `certificate`.
    """
    with suppress(MeshError, OSError):
        if (path := Path(file).expanduser() if file else home / CERTIFICATE).exists():
            return decode_certificate(read_certificate(path))
        adoption = read_adoption(home / ADOPTED)
        if adoption and (sealed := adoption.adopted.get(load(home / "identity.key").node_id)):
            return decode_certificate(sealed)
    return None


def keys_in(folder: Path) -> set[NodeId]:
    """Return the ids of the usable keys in an operator's folder, including its former keys."""
    paths = folder.glob("*.key") if has_operator(folder) else ()
    return {key for path in paths if (key := key_id(path))}


def key_id(path: Path) -> NodeId | None:
    """Return the id of the key in a file, or None if that is missing or unusable."""
    with suppress(MeshError, OSError):
        return load(path).node_id
    return None


def has_operator(folder: Path) -> bool:
    """Return whether a folder holds an operator's key. An unreadable folder gives False."""
    return os.access(folder / KEY, os.F_OK)


def ensure_personal(home: Path) -> Path:
    """Return the folder of a home's personal operator, after creating it if necessary.

    A daemon that cannot write to the default home, as under a system unit, uses its own home.

    Raises:
        MeshError: "unwritable-file" if neither can be written.
    """
    try:
        folder = ensure_operator(personal_folder(home))
    except MeshError:
        return ensure_operator(home / FOLDER)
    return folder if os.access(folder, os.W_OK) else ensure_operator(home / FOLDER)


def ensure_operator(folder: Path) -> Path:
    """Create a personal operator in a folder unless it has one, and return the folder.

    The operator is made beside the folder and then renamed. Processes that start at the same time
    therefore agree on one, and a crash leaves none that is incomplete.

    Raises:
        MeshError: "unwritable-file" if the folder cannot be created.
    """
    if has_operator(folder):
        return folder
    try:
        folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        draft = Path(tempfile.mkdtemp(".new", f".{folder.name}.", folder.parent))
        try:
            CertificateAuthority.init(draft, NAME, ("*",), is_personal=True)
            draft.rename(folder)
        finally:
            shutil.rmtree(draft, ignore_errors=True)
    except OSError as error:
        if not has_operator(folder):  # Otherwise another process was faster.
            raise unwritable_error(folder, error) from None
    return folder
