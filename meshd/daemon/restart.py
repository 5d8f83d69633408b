"""Restarts a daemon by replacing its process image with a new `meshd up` (exec).

The process keeps its id, its environment and its output, so a restart works in the same way under
systemd, in a container, in a terminal and in the background. The new image loads the installed
release and reads config.toml again.
"""

import os
from collections.abc import Callable, Mapping
from typing import Any

from meshd.base.names import some_names
from meshd.core.trust.certificates import is_same_grant, supersedes, verify_certificate
from meshd.core.trust.policy import TrustPolicy
from meshd.daemon.closed_home import ClosedHome
from meshd.daemon.context import DaemonContext
from meshd.daemon.delivered_certificates import with_move
from meshd.daemon.problems import SHOWN_MAX
from meshd.daemon.security import check_policy
from meshd.host.adapters.clock import format_epoch
from meshd.host.adapters.craft_files import read_craft
from meshd.host.adapters.processes import replace_process
from meshd.host.config import PREFIX, RIVALS, Config, load_config, up_command
from meshd.host.workers.sandbox.policy import private_folders
from meshd.host.workers.sandbox.shares import Share
from protocols.certificate import decode_certificate
from protocols.errors import MeshError, ProtocolError
from protocols.types import NodeId

INHERITED = "_MESHD_INHERITED_"
"""Prefix of the environment variables that list the descriptors kept open across a restart."""


def inherited_files(name: str) -> list[int]:
    """Return the descriptors that were handed over under a name. The caller must close them."""
    descriptors = [int(word) for word in os.environ.pop(INHERITED + name, "").split()]
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    return descriptors


class Restarter:
    """Decides the command line of a daemon's next start, and executes it.

    Args:
        flags: The flags of the current start, by setting. None means that a flag was not given.

    Attributes:
        unsaved: The flags that config.toml does not hold, which the next start must repeat.
        configured_site: The site in the current start's settings, which a move overrides.
    """

    def __init__(self, flags: Mapping[str, Any]) -> None:
        self.unsaved = {key: value for key, value in flags.items() if value is not None}
        keys = {*self.unsaved, *(rival for key, rival in RIVALS.items() if flags.get(key))}
        overridden = {PREFIX + key.upper() for key in keys}
        # A variable that a flag has overridden would otherwise override the saved flag.
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if name not in overridden and not name.startswith(INHERITED)
        }
        self.configured_site = ""
        self._command: list[str] | None = None
        self._files: dict[str, list[int]] = {}

    def prepare(self, context: DaemonContext) -> list[str]:
        """Validate the next start's settings, arrange that start, and return warnings about it.

        Raises:
            MeshError: If the settings or the files they name would keep the daemon from starting.
        """
        flags = {key: value for key, value in self.unsaved.items() if key != "record"}
        try:
            config = load_config(context.home, flags, self._environment)
            read_craft(config.craft)
            for share in map(Share.parse, config.share):
                share.check(private_folders(context.home))
            site = self.configured_site
            configured = ClosedHome(context.home, config, context.me, site).policy()
            policy = with_move(configured, context.home)
            if (config.site, config.epoch) == (context.config.site, context.config.epoch):
                now = context.clock.now()
                known = policy is not configured or _is_in_use(policy, context)
                check_policy(configured, context.me, site, context.verifier, now, any_time=known)
        except MeshError as error:
            error.message = f"the daemon keeps running, because it could not start: {error.message}"
            raise
        if _keeps_its_clock(context, config):
            flags["epoch"] = format_epoch(context.clock.epoch, context.clock.anchor_real)
        self._command = up_command(context.home, flags)
        warnings = _trust_warnings(context, policy)
        if "record" in self.unsaved:
            warnings.append(f"the recording {self.unsaved['record']} ends with this restart")
        return warnings

    def cancel(self) -> None:
        """Let the process exit when the daemon has stopped, even if a restart was arranged."""
        self._command = None

    def keep_open(self, files: Callable[[], dict[str, list[int]]]) -> None:
        """If a restart was arranged, hand over the descriptors that a function returns by name."""
        if self._command is not None:
            self._files |= files()

    def finish(self) -> None:
        """Replace this process if a restart was arranged. The daemon must have stopped."""
        if self._command is None:
            return
        for name, descriptors in self._files.items():
            self._environment[INHERITED + name] = " ".join(map(str, descriptors))
            for descriptor in descriptors:
                os.set_inheritable(descriptor, True)
        replace_process(self._command, self._environment)


def _is_in_use(policy: TrustPolicy, context: DaemonContext) -> bool:
    """Return whether a policy has the node's certificate, or one that it has replaced."""
    own = context.node.trust.certificates.get(context.me)
    if own is None or policy.certificate is None:
        return False
    configured = decode_certificate(policy.certificate)
    return is_same_grant(own, configured) or supersedes(own, configured, policy)


def _keeps_its_clock(context: DaemonContext, config: Config) -> bool:
    """Return whether the daemon has a mission clock of its own that should continue."""
    before = context.config
    is_unchanged = (config.epoch, config.speed) == (before.epoch, before.speed)
    return is_unchanged and not context.clock.follows_utc


def _trust_warnings(context: DaemonContext, policy: TrustPolicy) -> list[str]:
    """Return a warning if the next start's trust policy has no operator or refuses members."""
    node = context.node
    if policy.open:
        message = "no operator is trusted after this restart, so revocations no longer count"
        return [] if node.trust.policy.open else [message]

    def is_refused(member: NodeId) -> bool:
        certificate = node.cluster.directory.members[member].presence.certificate
        try:
            verify_certificate(
                policy.certificate_for(member, certificate), member, policy, context.verifier
            )
        except ProtocolError:
            return True
        return False

    members = node.cluster.directory.members
    others = (n for n in members if n != context.me and not node.membership.verdict(n))
    names = sorted(map(context.names.name_of, filter(is_refused, others)))
    if not names:
        return []
    shown = some_names(names, SHOWN_MAX)
    return [f"these nodes show no trusted certificate and will be refused: {shown}"]
