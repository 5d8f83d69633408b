"""The changes that replacing, merging and retiring keys make to an operator's folder.

The statements are appended to the folder's public file. Whoever gets that file, as in a join token,
therefore knows all of the operator's keys, and which of them are retired.
"""

from collections.abc import Iterable

from meshd.core.trust.operator_keys import OperatorKeys, consent_to, sign_succession
from meshd.host.adapters.atomic_file import fsync_path, unwritable_error, write_atomically
from meshd.host.adapters.certificate_authority import CARD, KEY, CertificateAuthority
from meshd.host.adapters.identity import load_or_create, verify
from meshd.host.adapters.trust_files import key_statements_text, read_key_statements
from meshd.host.adapters.user_files import read_user_settings
from protocols.record import Record

NEXT_KEY = "next.key"
"""The name of the new key's file until the succession is on disk."""


def keys_of(authority: CertificateAuthority, more: Iterable[Record] = ()) -> OperatorKeys:
    """Return the keys of an operator, from its folder and from the valid ones of `more` records."""
    records = (*read_key_statements(authority.folder / CARD), *more)
    return OperatorKeys().extended(records, [authority.id], verify)


def record_keys(authority: CertificateAuthority, keys: OperatorKeys) -> None:
    """Add the statements that it lacks to an operator's public file. The folder must be locked."""
    path = authority.folder / CARD
    known = read_key_statements(path)
    if new := [record for record in keys.summary() if record not in known]:
        text = f"{read_user_settings(path)}\n{key_statements_text(new)}"
        write_atomically(path, text.encode(), 0o644)


def replace_key(authority: CertificateAuthority, keys: OperatorKeys) -> CertificateAuthority:
    """Give an operator's locked folder a new key, and return the operator with that key.

    The old key stays in the folder under another name. After a crash, a second call signs the same
    succession, because the new key is created first and put in place last.

    Raises:
        MeshError: "successions-full" or "unwritable-file".
    """
    folder = authority.folder
    try:
        new = load_or_create(folder / NEXT_KEY)
        consent = consent_to(authority.id, new.node_id, new.sign)
        record = sign_succession(authority.id, consent, authority.signer)
        record_keys(authority, keys.with_own(record, verify))
        write_atomically(folder / f"former-{authority.id[-8:]}.key", (folder / KEY).read_bytes())
        (folder / NEXT_KEY).replace(folder / KEY)
        fsync_path(folder)
    except OSError as error:
        raise unwritable_error(folder, error) from None
    return CertificateAuthority.open(folder)
