"""An origin's record of the latest versions of its programs, to which a user can revert."""

from collections.abc import Container, Iterable, Mapping

import msgspec
from msgspec import msgpack

from meshd.core import OwnerKind, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.network.blobs.pins import PinSet
from meshd.scheduler.residents.changes import describe_changes
from meshd.scheduler.residents.rollout import ProgramRow, Rollout
from meshd.scheduler.residents.secrets import remember, without_secrets
from protocols.jobspec import JobSpec
from protocols.types import Instant

VERSIONS_MAX = 10
"""Number of the latest versions of a program that its origin keeps, besides those in use."""

STORE_SHARE = 0.1
"""Share of the blob store that may be held for versions which only the history needs."""

CROWDED_SHARE = 0.7
"""Share of the blob store from which such versions give way, before it is reported as filling."""


class VersionRow(msgspec.Struct, frozen=True, array_like=True):
    """One version of a program, as its origin has ordered it."""

    name: str
    number: int
    stamp: Instant
    """The stamp of an order of the version, which tells it from that of a removed namesake."""
    ordered_at: Instant | None
    """The time of the user's command, or None if a release without a history has taken it."""
    spec: JobSpec
    """The version's job, without the values of its secrets."""
    changes: tuple[str, ...] = ()
    """The differences from the version before it, if that was known."""
    is_rejected: bool = False
    """Whether a node had rolled the version back by the time of the user's next command."""

    @property
    def key(self) -> str:
        return f"{VERSION_ROW.prefix}{self.name}/{self.number}"


VERSION_ROW = RowKind("resident-version/", packed(VersionRow), RowPolicy.DATA)
"""A `VersionRow`. The program's name and the version's number follow the prefix."""

MASKED_ROW = RowKind("resident-masked/", packed(tuple[str, ...]), RowPolicy.DATA)
"""The secret values that a program's reports may contain. Its name follows the prefix."""


class VersionHistory:
    """Keeps the latest versions of each program, and holds their blobs while there is room.

    A version whose blobs are released stays on record, and can be reverted to for as long as the
    store caches them. Changes are stored with the effects of the next call of `flush`.

    Args:
        store_bytes: The capacity of the node's blob store, or 0 if it has no limit.

    Attributes:
        versions: The versions of each program, oldest first. Callers must not modify them.
        masked: Each program's present and replaced secret values, which serve only for masking.
    """

    def __init__(self, pins: PinSet, store_bytes: int) -> None:
        self._pins = pins
        self._store_bytes = store_bytes
        self.versions: dict[str, list[VersionRow]] = {}
        self.masked: dict[str, tuple[str, ...]] = {}
        self._held: dict[str, VersionRow] = {}
        """The versions whose blobs are held, by their keys, oldest first."""
        self._writes: dict[str, bytes | None] = {}

    def restore(self, rows: Iterable[tuple[str, bytes]], rollouts: Mapping[str, Rollout]) -> None:
        """Reload the history, and catch up with what a release without one has ordered since."""
        self.masked = dict(MASKED_ROW.read(rows))
        for version in sorted((row for _, row in VERSION_ROW.read(rows)), key=lambda v: v.stamp):
            rollout = rollouts.get(version.name)
            if rollout is None or version.stamp <= rollout.row.removed_at:
                self._writes[version.key] = None
            else:
                self._keep(version)
        for rollout in rollouts.values():
            if rollout.goal != "remove":
                self.record(rollout.row, None, None, rollout.versions_in_use)
            elif not rollout.nodes:
                self.forget_secrets(rollout.name)

    def record(
        self,
        program: ProgramRow,
        before: JobSpec | None,
        now: Instant | None,
        in_use: Container[int] = (),
    ) -> None:
        """Add a program's latest version, unless it is on record or known only from reports.

        Args:
            before: The version that it follows, with its secrets, if that is known.
            in_use: The numbers of the versions that stay on record, however old they are.
        """
        order = program.order
        if (spec := order.spec or program.stopped_spec) is None:
            return
        self._set_masked(order.name, remember(self.masked.get(order.name, ()), spec))
        versions = self.versions.get(order.name, [])
        public = without_secrets(spec)
        if versions and (versions[-1].number, versions[-1].spec) == (order.version, public):
            return
        earlier = [each for each in versions if each.number < order.version]
        latest = earlier[1 - VERSIONS_MAX :]
        earlier = [each for each in earlier if each.number in in_use or each in latest]
        changes = describe_changes(before, spec) if before else []
        twins = [each.number for each in earlier if each.spec == public]
        if twins and not (changes and twins[-1] == order.version - 1):
            changes.insert(0, f"same as version {twins[-1]}")
        self._drop([each for each in versions if each not in earlier])
        version = VersionRow(order.name, order.version, order.stamp, now, public, tuple(changes))
        self._writes[version.key] = msgpack.encode(version)
        self._keep(version)

    def mark_rejected(self, name: str, number: int) -> None:
        """Record that a node has rolled a version back, if that is the latest one on record."""
        versions = self.versions.get(name, [])
        if versions and versions[-1].number == number:
            version = versions[-1] = msgspec.structs.replace(versions[-1], is_rejected=True)
            self._writes[version.key] = msgpack.encode(version)

    def forget_versions(self, name: str) -> None:
        """Delete the history of a program that has been removed."""
        self._drop(self.versions.get(name, []))
        self.versions.pop(name, None)

    def forget_secrets(self, name: str) -> None:
        """Delete the secret values of a removed program, once no node can report them any more."""
        self._set_masked(name, ())

    def flush(self) -> list[Persist]:
        """Return the writes that store all changes since the last call."""
        writes = [Persist(key, value) for key, value in self._writes.items()]
        self._writes = {}
        return writes

    @property
    def held(self) -> list[VersionRow]:
        """The versions whose blobs are held, oldest first."""
        return list(self._held.values())

    @property
    def is_crowded(self) -> bool:
        """Whether the blob store is so full that earlier versions must give way."""
        return 0 < CROWDED_SHARE * self._store_bytes < self._pins.size_bytes

    def make_room(self) -> None:
        """Release the blobs of the oldest versions, until the others are within their share."""
        if not self._store_bytes:
            return
        holds = self._pins.holds
        sizes = self._pins.sizes
        own = {(each.name, each.key) for each in self._held.values()}
        spare = {
            cid
            for version in self._held.values()
            for cid in version.spec.cids
            if len(holds.owners[cid]) == 1 and own.issuperset(holds.keys(OwnerKind.RESIDENT, cid))
        }
        spare_bytes = sum(sizes.get(cid, 0) for cid in spare)
        free_bytes = CROWDED_SHARE * self._store_bytes - self._pins.size_bytes
        allowed_bytes = min(STORE_SHARE * self._store_bytes, spare_bytes + free_bytes)
        for version in list(self._held.values()):
            if spare_bytes > allowed_bytes and (cids := spare.intersection(version.spec.cids)):
                self._release(version)
                spare_bytes -= sum(sizes.get(cid, 0) for cid in cids if cid not in holds)

    def _keep(self, version: VersionRow) -> None:
        self.versions.setdefault(version.name, []).append(version)
        if not self._pins.holds.absent(version.spec.cids):
            self._held[version.key] = version
            owner = (version.name, version.key)
            self._pins.holds.declare(OwnerKind.RESIDENT, owner, version.spec.cids)

    def _release(self, version: VersionRow) -> None:
        self._held.pop(version.key, None)
        self._pins.holds.release(OwnerKind.RESIDENT, (version.name, version.key))

    def _drop(self, versions: list[VersionRow]) -> None:
        for version in list(versions):
            self.versions[version.name].remove(version)
            self._release(version)
            self._writes[version.key] = None

    def _set_masked(self, name: str, values: tuple[str, ...]) -> None:
        if values == self.masked.get(name, ()):
            return
        self._writes[MASKED_ROW.prefix + name] = msgpack.encode(values) if values else None
        if values:
            self.masked[name] = values
        else:
            del self.masked[name]
