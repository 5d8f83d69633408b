"""Saves the certificates that a daemon receives over the mesh, and moves it to their site.

A certificate for another site gets a file of its own, which overrides the site in the settings. The
settings and the configured certificate then still agree, so neither a start script with the old
site nor a rollback keeps the daemon from starting.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import trio

from meshd.core import Note
from meshd.core.trust.certificates import supersedes
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.trust import KEYS_CHANGED
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.security import certificate_path
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.threads import run_in_thread
from meshd.host.adapters.trust_files import (
    MOVED,
    certificate_text,
    read_certificate,
    renew_certificate_file,
    save_home_keys,
)
from protocols.certificate import SignedCertificate, decode_certificate
from protocols.errors import MeshError


def with_move(policy: TrustPolicy, home: Path) -> TrustPolicy:
    """Return a policy with the certificate in `MOVED`, or else the same object.

    That certificate counts only while it supersedes the configured one.

    Raises:
        MeshError: An error of `read_certificate`.
    """
    if policy.certificate is None or not (home / MOVED).exists():
        return policy
    moved = read_certificate(home / MOVED)
    is_later = supersedes(decode_certificate(moved), decode_certificate(policy.certificate), policy)
    return replace(policy, certificate=moved) if is_later else policy


async def save_certificates(context: DaemonContext, restart: Callable[[], object]) -> None:
    """Copy each delivered certificate to a file, which the next start reads.

    Args:
        restart: Arranges the daemon's next start, or raises `MeshError`.
    """
    path = certificate_path(context.config, context.home)
    node = context.node
    if context.me in node.trust.policy.adopted and not await trio.Path(path).exists():
        return
    with context.driver.subscribe(_is_delivery) as deliveries:
        while (sealed := node.trust.policy.certificate) is not None:
            try:
                # The next start cannot verify a certificate without the keys, so they come first.
                await run_in_thread(save_home_keys, node.trust.policy, context.home)
                if (move := node.renewals.move) is not None:
                    await run_in_thread(_write_moved, context.home, move)
                    restart()
                    context.stop()
                    return
                await run_in_thread(_save, path, context.home, sealed, node.trust.policy)
            except MeshError as error:
                context.driver.report(Note("certificate-file-stale", {"message": error.message}))
            await deliveries.next()


def _save(path: Path, home: Path, sealed: SignedCertificate, policy: TrustPolicy) -> None:
    if decode_certificate(read_certificate(path)).site == decode_certificate(sealed).site:
        renew_certificate_file(path, sealed, policy)
    elif (home / MOVED).exists():
        renew_certificate_file(home / MOVED, sealed, policy)


def _write_moved(home: Path, sealed: SignedCertificate) -> None:
    write_atomically(home / MOVED, certificate_text(sealed).encode(), 0o644)


def _is_delivery(notification: Notification) -> bool:
    codes = ("certificate-renewed", "site-changed", KEYS_CHANGED)
    return isinstance(notification, Note) and notification.code in codes
