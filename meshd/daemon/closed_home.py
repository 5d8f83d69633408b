"""Decides whom a daemon lets in if its settings name no operator, so that no mesh is open.

- A new home is certified by the personal operator, and trusts only that.
- An open home of an earlier release links only to the nodes that it remembers.
- A home with the file of `meshd operator adopt` trusts that file's operator and nodes.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from meshd.base.intake.documents import format_toml
from meshd.core.trust.policy import TrustPolicy
from meshd.daemon.security import bootstrap_of, certificate_path, token_issuers
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.certificate_authority import CARD, PERSONAL_TERMS, CertificateAuthority
from meshd.host.adapters.key_rollover import keys_of
from meshd.host.adapters.laboratory_folder import LABORATORY
from meshd.host.adapters.lost_store import has_been_used
from meshd.host.adapters.personal_operator import (
    ensure_operator,
    ensure_personal,
    has_operator,
    personal_folder,
)
from meshd.host.adapters.terminal import print_warning
from meshd.host.adapters.trust_files import (
    ADOPTED,
    ALLOWED,
    OWN_OPERATOR,
    certificate_text,
    is_automatic,
    read_adoption,
    read_certificate,
    read_trust,
    with_home_keys,
)
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.config import Config
from meshd.host.remembered_nodes import remembered_nodes
from protocols.certificate import Certificate, decode_certificate
from protocols.errors import MeshError
from protocols.types import NodeId


class ClosedHome:
    """The trust files of one home, which `policy` completes before it reads them.

    Args:
        operator: The folder of the operator to use instead of the user's personal one.
    """

    def __init__(
        self, home: Path, config: Config, me: NodeId, site: str, operator: Path | None = None
    ) -> None:
        self._home = home
        self._config = config
        self._me = me
        self._site = site
        self._operator = operator
        self._certificate = certificate_path(config, home)

    def policy(self) -> TrustPolicy:
        """Return the daemon's trust policy. The caller must hold the lock on the home.

        Raises:
            MeshError: "bad-trust", "bad-certificate", "unreadable-file" or "unwritable-file" if a
                file is unusable, "store-failed", or "bad-config" as in `token_issuers`.
        """
        is_chosen = self._has_chosen(self._config.trust)
        adoption = read_adoption(self._home / ADOPTED)
        files = self._config.trust if is_chosen else (str(self._automatic_file(adoption)),)
        policy = read_trust(files, self._certificate if self._has_certificate else None)
        if is_chosen and not policy.open and not (self._home / OWN_OPERATOR).exists():
            with suppress(MeshError):  # The file keeps the home closed if `trust` is ever unset.
                self._write(OWN_OPERATOR, _card(policy.operators[0].id))
        if adoption is not None and (self._me in adoption.adopted or not policy.open):
            # The automatic list only outlasts a lost file. Here it would keep invited nodes out.
            policy = policy if is_chosen else replace(policy, allow=())
            policy = policy.with_adoption(adoption, self._me)
        if adoption is not None and policy.open:
            print_warning(
                f"{self._home / ADOPTED} does not name this node, {self._me}, so it is not used"
            )
        policy = with_home_keys(policy, self._home)
        token_issuers(self._config, policy)
        return policy

    def _has_chosen(self, files: Iterable[str]) -> bool:
        return not all(is_automatic(file, self._home) for file in files)

    def _automatic_file(self, adoption: TrustPolicy | None) -> Path:
        """Return the one trust file of a home whose user has chosen none, after writing it."""
        if adoption is not None and self._me in adoption.adopted:
            return self._allow(adoption.adopted)
        # All nodes of a local mesh have one user, and it may grow beyond any list.
        if (self._home / OWN_OPERATOR).exists() or os.path.lexists(self._home / LABORATORY):
            return self._trust_own_operator()
        if (self._home / ALLOWED).exists():
            return self._home / ALLOWED
        known = remembered_nodes(self._home).keys() - {self._me}
        if has_been_used(self._home):
            known |= {node for node, _ in bootstrap_of(self._config)}
        return self._allow(known) if known else self._trust_own_operator()

    @property
    def _has_certificate(self) -> bool:
        """Whether the settings name a certificate file, or the home has the default one."""
        return bool(self._config.certificate) or self._certificate.exists()

    def _allow(self, nodes: Iterable[NodeId]) -> Path:
        return self._write(ALLOWED, format_toml({"allow": sorted(nodes)}))

    def _trust_own_operator(self) -> Path:
        """Trust the operator of the node's certificate, which the personal operator may issue."""
        own = self._own_certificate()
        folder = self._operator or personal_folder(self._home)
        if own is None:
            folder = ensure_operator(folder) if self._operator else ensure_personal(self._home)
        elif not self._needs_another(own, folder):
            path = self._home / OWN_OPERATOR
            is_current = path.exists() and self._read(path).trusts(own.operator)
            return path if is_current else self._write(OWN_OPERATOR, _card(own.operator))
        with CertificateAuthority.locked(folder) as authority:
            sealed, _ = authority.certify(self._me, self._site, *PERSONAL_TERMS)
        # The card comes first, because a certificate without one looks like an earlier release's.
        path = self._write(OWN_OPERATOR, read_user_settings(folder / CARD))
        write_atomically(self._certificate, certificate_text(sealed).encode(), 0o644)
        return path

    def _read(self, path: Path) -> TrustPolicy:
        return with_home_keys(read_trust((str(path),), None), self._home)

    def _own_certificate(self) -> Certificate | None:
        if self._has_certificate:
            return decode_certificate(read_certificate(self._certificate))
        return None

    def _needs_another(self, own: Certificate, folder: Path) -> bool:
        """Return whether a personal certificate is for another key or site than the node's."""
        if self._config.certificate or (own.node, own.site) == (self._me, self._site):
            return False
        if not has_operator(folder):
            return False
        authority = CertificateAuthority.open(folder)
        return authority.book.is_personal and own.operator in keys_of(authority).of(authority.id)

    def _write(self, name: str, text: str) -> Path:
        path = self._home / name
        if not os.access(path, os.F_OK) or read_user_settings(path) != text:
            write_atomically(path, text.encode(), 0o644)
        return path


def _card(operator: NodeId) -> str:
    """Return the text of a trust file for an operator of which only the id is known."""
    return format_toml({"operator": [{"id": operator}]})
