"""Key rollover: which keys are the same operator, and which of them are retired.

Successions join keys into disjoint sets. Each set is one operator, whose identity is its oldest
key, so a replacement changes no id that jobs have stored. A merge does, so code that compares
operators must first pass both through `OperatorKeys.identity`.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

from meshd.core.rows import RowKind, RowPolicy, packed
from protocols.bounds import NANOSECONDS_MAX
from protocols.certificate import decode_certificate
from protocols.errors import ProtocolError
from protocols.outage import OutageSchedule
from protocols.record import Orbit, Record, Signer, Statement, Verifier, kind_of, read, sign, verify
from protocols.sky import SkyManifest
from protocols.succession import (
    CONSENT_DOMAIN,
    KEPT_MAX,
    SUCCESSIONS_MAX,
    KeyRetirement,
    Succession,
)
from protocols.types import NodeId

RETIRED = "key-retired"
"""Error code for a certificate, a token or a statement that rests on a retired key."""

KEY_ROW = RowKind("operator-key/", packed(Record), RowPolicy.FACT)
"""The stored rows that hold successions and retirements. A digest follows the prefix."""


@dataclass(frozen=True, slots=True)
class OperatorKeys:
    """The successions and retirements that have been verified. Both only ever grow."""

    statements: Mapping[Record, Statement] = field(default_factory=dict)
    """The statements by their records, in the order of their acceptance."""
    joined: Mapping[str, tuple[NodeId, ...]] = field(default_factory=dict)
    """All keys of the operator of each key that has a succession, with the identity first."""
    retired: Mapping[str, frozenset[bytes]] = field(default_factory=dict)
    """The digests of the statements that stay in force, for each retired key."""

    def of(self, key: str) -> tuple[NodeId, ...]:
        """Return all keys of a key's operator, including itself and the retired ones."""
        return self.joined.get(key) or (NodeId(key),)

    def identity(self, key: str) -> NodeId:
        """Return the id that stands for a key's operator. Any other text is returned unchanged."""
        return self.of(key)[0]

    def in_use(self, key: str) -> list[NodeId]:
        """Return the keys of a key's operator that are not retired."""
        return [each for each in self.of(key) if each not in self.retired]

    def successions(self, key: str) -> dict[Record, tuple[NodeId, NodeId]]:
        """Return the old and the new key of each succession of a key's operator, by its record."""
        return {
            record: (each.author, each.body.key)
            for record, each in self.statements.items()
            if isinstance(each.body, Succession) and each.author in self.of(key)
        }

    def successors(self, key: str) -> set[NodeId]:
        """Return the direct and indirect successors of a key."""
        pairs = self.successions(key).values()
        found: set[NodeId] = set()
        for _ in pairs:
            found |= {new for old, new in pairs if old == key or old in found}
        return found

    def summary(self) -> list[Record]:
        """Return the statements that determine the keys, without the further pages of digests."""
        pages = {record: getattr(each.body, "page", 0) for record, each in self.statements.items()}
        return [record for record, page in pages.items() if page == 0]

    def check(self, statement: Statement, trusted: Collection[NodeId], verifier: Verifier) -> None:
        """Check that a signed succession or retirement counts for those who trust some operators.

        Raises:
            ProtocolError: "not-trusted", "no-consent", "successions-full" or "not-entitled".
        """
        author = statement.author
        body = statement.body
        assert isinstance(body, Succession | KeyRetirement)
        if {*self.of(author), *self.of(body.key)}.isdisjoint(trusted):
            raise ProtocolError("not-trusted", f"{author} is not a trusted operator")
        if statement != _lasting(author, body) or body.key == author:
            raise ProtocolError("not-entitled", f"{author} has signed an impossible statement")
        if isinstance(body, KeyRetirement):
            if body.key not in self.of(author) or body.key in self.successors(author):
                raise ProtocolError("not-entitled", f"{author} may not retire {body.key}")
            return
        if not verifier(body.key, CONSENT_DOMAIN + author.encode(), body.consent):
            raise ProtocolError("no-consent", f"{body.key} has not agreed to succeed {author}")
        pairs = {*self.successions(author).values(), *self.successions(body.key).values()}
        if len(pairs | {(author, body.key)}) > SUCCESSIONS_MAX:
            message = f"an operator can have at most {SUCCESSIONS_MAX} successions"
            raise ProtocolError("successions-full", message)

    def bars(self, statement: Statement, record: Record | None) -> bool:
        """Return whether a statement rests on a retired key, whose retirement does not keep it.

        Args:
            record: The statement's signed form, or None if it is still to be signed.
        """
        if not self.retired or record in self.statements:
            return False
        kept = [self.retired[key] for key in keys_behind(statement) if key in self.retired]
        return any(record is None or digest_of(record) not in each for each in kept)

    def extended(
        self, records: Iterable[Record], trusted: Collection[NodeId], verifier: Verifier
    ) -> OperatorKeys:
        """Return these keys with the valid ones of some records, or `self` if none is new.

        The records may be in any order, and may come from a stranger.
        """
        waiting: dict[Record, Statement] = {}
        for record in records:
            with suppress(ProtocolError):
                if record not in self.statements:
                    waiting[record] = read(record)
        keys = self
        # Retirements come last, because they would bar some of the successions before them.
        for kind in (Succession, KeyRetirement):
            while ready := keys._next_ready(waiting, kind, trusted):
                statement = waiting.pop(ready)
                with suppress(ProtocolError):
                    verify(ready, statement, verifier)
                    keys.check(statement, trusted, verifier)
                    keys = keys._with(ready, statement)
        return keys

    def with_own(self, record: Record, verifier: Verifier) -> OperatorKeys:
        """Return these keys with a statement that the caller has just signed.

        Raises:
            ProtocolError: As for `check`.
        """
        statement = read(record)
        self.check(statement, [statement.author], verifier)
        return self._with(record, statement)

    def _next_ready(
        self, waiting: Mapping[Record, Statement], kind: type, trusted: Collection[NodeId]
    ) -> Record | None:
        """Return the first record of a kind that concerns a trusted key and that `bars` allows."""
        known = {key for each in trusted for key in self.of(each)}
        for record, each in waiting.items():
            is_due = isinstance(each.body, kind) and not known.isdisjoint(keys_behind(each))
            if is_due and not self.bars(each, record):
                return record
        return None

    def _with(self, record: Record, statement: Statement) -> OperatorKeys:
        body = statement.body
        assert isinstance(body, Succession | KeyRetirement)
        subject = (statement.author, kind_of(body))
        if any((each.author, kind_of(each.body)) == subject for each in self.statements.values()):
            return self
        keys = replace(self, statements={**self.statements, record: statement})
        if isinstance(body, KeyRetirement):
            kept = self.retired.get(body.key, frozenset()).union(body.kept)
            return replace(keys, retired={**self.retired, body.key: kept})
        pairs = (*keys.successions(statement.author).values(), *keys.successions(body.key).values())
        younger = {new for _, new in pairs}
        members = {*self.of(statement.author), *self.of(body.key)}
        ordered = tuple(sorted(members, key=lambda key: (key in younger, key)))
        return replace(keys, joined={**self.joined, **dict.fromkeys(ordered, ordered)})


def consent_to(predecessor: NodeId, successor: NodeId, signer: Signer) -> Succession:
    """Return the body of a succession with the consent of the successor, whose key signs."""
    return Succession(successor, signer(CONSENT_DOMAIN + predecessor.encode()))


def sign_succession(predecessor: NodeId, consent: Succession, signer: Signer) -> Record:
    """Sign a succession with the predecessor's key."""
    return sign(_lasting(predecessor, consent), signer)


def sign_retirement(
    author: NodeId, key: NodeId, in_force: Iterable[Record], signer: Signer
) -> list[Record]:
    """Sign the retirement of a key, which keeps those statements in force that rest on it."""
    kept = sorted({digest_of(each) for each in in_force if key in keys_behind(read(each))})
    starts = range(0, len(kept) or 1, KEPT_MAX)
    bodies = (KeyRetirement(key, n, tuple(kept[i : i + KEPT_MAX])) for n, i in enumerate(starts))
    return [sign(_lasting(author, body), signer) for body in bodies]


def digest_of(record: Record) -> bytes:
    """Return the digest by which a retirement names a statement."""
    return hashlib.blake2b(record.statement, digest_size=16).digest()


def _lasting(author: NodeId, body: Succession | KeyRetirement) -> Statement:
    return Statement(author, 1, 0, NANOSECONDS_MAX, body)


def keys_behind(statement: Statement) -> list[NodeId]:
    """Return the keys on whose authority a statement rests. A presence is checked separately."""
    match statement.body:
        case Succession(key=successor):
            return [statement.author, successor]
        case (
            Orbit(certificate=sealed)
            | SkyManifest(certificate=sealed)
            | OutageSchedule(certificate=sealed)
        ) if sealed is not None:
            with suppress(ProtocolError):
                return [statement.author, decode_certificate(sealed).operator]
    return [statement.author]
