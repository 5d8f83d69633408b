"""A contact plan as a file: checksum, header, columns; small enough to send to a satellite.

Each column is stored as differences where these are smaller, split into planes of bytes (all lowest
bytes first); all columns are compressed by zlib. Positions are not stored: reading a plan takes the
sky that it was predicted from.
"""

from __future__ import annotations

import hashlib
import zlib

import msgspec
import numpy as np

from meshd.contacts.plan import (
    CONTACTS_MAX,
    ContactColumns,
    ContactPlan,
    PlanHeader,
    assemble,
    plan_digest,
)
from meshd.contacts.trajectory import IntArray, make_trajectory
from meshd.sky.sky import Sky
from protocols.errors import InputError
from protocols.types import MILLISECOND, Instant

NAME = b"meshd plan"
"""Plan files of any version begin with this."""

MAGIC = NAME + b" 2\n"
_SHA256_BYTES = 32
_HEADER_BYTES_MAX = 65_536
_BYTES_EACH = 4
_COLUMNS = 5


class _Head(msgspec.Struct, frozen=True, array_like=True):
    sky_digest: str
    policy_code: str
    start: Instant
    end: Instant
    contacts: int
    rates_bps: tuple[float, ...]


def encode_plan(plan: ContactPlan) -> bytes:
    """The plan as bytes; `decode_plan` with the same sky returns its contacts."""
    rates, rate = np.unique(plan.rate_bps, return_inverse=True)
    begin = (plan.begin - plan.start) // MILLISECOND
    length = (plan.finish - plan.begin) // MILLISECOND
    columns = (np.diff(begin, prepend=0), length, plan.a, plan.b, rate)
    compressed = zlib.compress(b"".join(_planes(np.asarray(column)) for column in columns), 9)
    head = _Head(
        plan.sky_digest,
        plan.policy_code,
        plan.start,
        plan.end,
        plan.n_contacts,
        tuple(rates.tolist()),
    )
    header = msgspec.msgpack.encode(head)
    body = len(header).to_bytes(4, "big") + header + compressed
    return MAGIC + hashlib.sha256(body).digest() + body


def decode_plan(data: bytes, sky: Sky) -> ContactPlan:
    """The plan that `encode_plan` wrote, with positions from the sky it was predicted from.

    Raises InputError "bad-plan" (no plan of meshd, or damaged) or "other-sky".
    """
    head, compressed = _read(data)
    sky = sky.during(head.start, head.end)
    if head.sky_digest != sky.digest:
        raise InputError(
            "other-sky",
            "this plan was predicted from other elements or stations; to see what elements change, "
            "compare with the file of the old ones, not with their plan",
        )
    try:
        columns = _columns(head, compressed, sky.n_sites)
    except (zlib.error, IndexError, ValueError) as error:
        raise InputError("bad-plan", f"the columns of this plan cannot be read: {error}") from None
    trajectory = make_trajectory(sky, head.start, head.end)
    header = PlanHeader(
        sky_digest=head.sky_digest,
        policy_code=head.policy_code,
        digest=plan_digest(head.sky_digest, head.policy_code, head.start, head.end),
        names=sky.names,
        kinds=sky.kinds,
        start=head.start,
        end=head.end,
    )
    return assemble(header, columns, trajectory, trajectory.light_time_ns)


def _read(data: bytes) -> tuple[_Head, bytes]:
    begin = len(MAGIC) + _SHA256_BYTES
    checksum = data[len(MAGIC) : begin]
    body = data[begin:]
    if not data.startswith(MAGIC) or len(body) < 4:
        raise InputError("bad-plan", "this is no contact plan of meshd")
    if hashlib.sha256(body).digest() != checksum:
        raise InputError("bad-plan", "this plan is damaged: its checksum does not fit")
    size = int.from_bytes(body[:4], "big")
    if size > _HEADER_BYTES_MAX:
        raise InputError("bad-plan", "this is no contact plan of meshd")
    try:
        head = msgspec.msgpack.decode(body[4 : 4 + size], type=_Head)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InputError("bad-plan", f"the header of this plan cannot be read: {error}") from None
    if not (0 <= head.contacts <= CONTACTS_MAX and head.start < head.end):
        raise InputError("bad-plan", f"a plan of {head.contacts} contacts is not read")
    return head, body[4 + size :]


def _columns(head: _Head, compressed: bytes, sites: int) -> ContactColumns:
    size = head.contacts * _BYTES_EACH * _COLUMNS
    raw = zlib.decompressobj().decompress(compressed, size + 1)
    planes = np.frombuffer(raw, np.uint8).reshape(_COLUMNS, _BYTES_EACH, head.contacts)
    gap, length, a, b, rate = (_column(planes[at]) for at in range(_COLUMNS))
    begin = head.start + np.cumsum(gap) * MILLISECOND
    finish = begin + length * MILLISECOND
    if head.contacts and (int(b.max()) >= sites or (a >= b).any() or int(finish.max()) > head.end):
        raise ValueError("a contact is of no site, or outside the window")
    return ContactColumns(a, b, begin, finish, np.array(head.rates_bps)[rate])


def _column(planes: np.ndarray[tuple[int, int], np.dtype[np.uint8]]) -> IntArray:
    """The entries of `_planes`."""
    entries = np.ascontiguousarray(planes.T).view("<u4")
    return entries.reshape(-1).astype(np.int64)


def _planes(column: IntArray) -> bytes:
    """The lowest bytes of all entries, then the next."""
    entries = column.astype("<u4").view(np.uint8).reshape(-1, _BYTES_EACH)
    return entries.T.tobytes()
