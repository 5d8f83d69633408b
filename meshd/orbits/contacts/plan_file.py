"""The binary file format of a contact plan, which is compact enough to send to a satellite.

A file consists of a magic line, a SHA-256 checksum, a MessagePack header and the contacts as
columns. Start times are delta-encoded, and end times are stored as durations. Each column is
byte-shuffled (all lowest bytes first), and the columns are then compressed together with zlib.
Positions are not stored, so reading a plan requires the constellation that it was predicted from.
"""

import hashlib
import zlib

import msgspec
import numpy as np

from meshd.orbits.contacts.plan import (
    CONTACTS_MAX,
    ContactColumns,
    ContactPlan,
    PlanHeader,
    assemble,
    plan_digest,
)
from meshd.orbits.contacts.trajectory import FloatArray, IntArray, make_trajectory
from meshd.orbits.sky.sky import Sky
from protocols.appended import LastFieldOptional, shortened
from protocols.errors import InputError
from protocols.types import MILLISECOND, Instant

NAME = b"meshd plan"
"""The prefix that identifies a plan file of any format version."""

MAGIC = NAME + b" 2\n"
"""The first line of a plan file in the current format, version 2."""

_SHA256_BYTES = 32
"""Length of the checksum that follows the magic line."""

_HEADER_BYTES_MAX = 65_536
"""Maximum size of the MessagePack header that the reader accepts."""

_BYTES_EACH = 4
"""Size of one column entry, which is an unsigned 32-bit integer."""

_COLUMNS = 5
"""Number of columns: start delta (ms), duration (ms), site a, site b and index of the rate."""


class _Head(LastFieldOptional, frozen=True):
    """The header of a plan file. `rates_bps` lists the distinct rates that the contacts index."""

    sky_digest: str
    policy_code: str
    start: Instant
    end: Instant
    contacts: int
    rates_bps: tuple[float, ...]
    back_rates_bps: tuple[float, ...] | None = None
    """The rate from b to a for each entry of `rates_bps`, or None if all of them are equal."""


def encode_plan(plan: ContactPlan) -> bytes:
    """Serialise a contact plan. `decode_plan` restores it, given the same constellation."""
    # Complex numbers sort as pairs, and much faster than the rows of an array do.
    rates, rate = np.unique(plan.rate_bps + 1j * plan.back_bps, return_inverse=True)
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
        tuple(rates.real.tolist()),
        None if plan.is_symmetric else tuple(rates.imag.tolist()),
    )
    header = msgspec.msgpack.encode(shortened(head))
    body = len(header).to_bytes(4, "big") + header + compressed
    return MAGIC + hashlib.sha256(body).digest() + body


def decode_plan(data: bytes, sky: Sky) -> ContactPlan:
    """Deserialise a plan written by `encode_plan`, recomputing positions from its constellation.

    Raises:
        InputError: "bad-plan" if the data is damaged or is not a meshd plan, or "other-sky" if the
            plan was predicted from a different constellation than `sky`.
    """
    head, compressed = _read(data)
    sky = sky.during(head.start, head.end)
    if head.sky_digest != sky.digest:
        raise InputError(
            "other-sky",
            "this plan was predicted from other elements or stations; to see the effect of new "
            "elements, compare with the old element file instead of its plan",
        )
    try:
        columns, back_bps = _columns(head, compressed, sky.n_sites)
    except (zlib.error, IndexError, ValueError) as error:
        raise InputError("bad-plan", f"the columns of this plan cannot be read: {error}") from None
    trajectory = make_trajectory(sky, head.start, head.end)
    header = PlanHeader(
        sky_digest=head.sky_digest,
        policy_code=head.policy_code,
        digest=plan_digest(head.sky_digest, head.policy_code, head.start, head.end),
        names=tuple(sky.names),
        kinds=tuple(sky.kinds),
        start=head.start,
        end=head.end,
    )
    return assemble(header, columns, trajectory, trajectory.light_time_ns, back_bps=back_bps)


def _read(data: bytes) -> tuple[_Head, bytes]:
    """Verify the checksum of a plan file, and return its header and its compressed columns."""
    begin = len(MAGIC) + _SHA256_BYTES
    checksum = data[len(MAGIC) : begin]
    body = data[begin:]
    if not data.startswith(MAGIC) or len(body) < 4:
        raise InputError("bad-plan", "this is not a meshd contact plan")
    if hashlib.sha256(body).digest() != checksum:
        raise InputError("bad-plan", "this plan is damaged: its checksum does not match")
    size = int.from_bytes(body[:4], "big")
    if size > _HEADER_BYTES_MAX:
        raise InputError("bad-plan", "this is not a meshd contact plan")
    try:
        head = msgspec.msgpack.decode(body[4 : 4 + size], type=_Head)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InputError("bad-plan", f"the header of this plan cannot be read: {error}") from None
    if not (0 <= head.contacts <= CONTACTS_MAX and head.start < head.end):
        message = f"this plan has an invalid time window or number of contacts ({head.contacts})"
        raise InputError("bad-plan", message)
    return head, body[4 + size :]


def _columns(head: _Head, compressed: bytes, sites: int) -> tuple[ContactColumns, FloatArray]:
    """Decode the contacts of a plan file, and the rate of each from b to a."""
    size = head.contacts * _BYTES_EACH * _COLUMNS
    raw = zlib.decompressobj().decompress(compressed, size + 1)
    planes = np.frombuffer(raw, np.uint8).reshape(_COLUMNS, _BYTES_EACH, head.contacts)
    gap, length, a, b, rate = (_column(planes[at]) for at in range(_COLUMNS))
    begin = head.start + np.cumsum(gap) * MILLISECOND
    finish = begin + length * MILLISECOND
    if head.contacts and (int(b.max()) >= sites or (a >= b).any() or int(finish.max()) > head.end):
        raise ValueError("a contact has an invalid site or lies outside the window")
    back_bps = np.array(head.back_rates_bps or head.rates_bps)[rate]
    return ContactColumns(a, b, begin, finish, np.array(head.rates_bps)[rate]), back_bps


def _column(planes: np.ndarray[tuple[int, int], np.dtype[np.uint8]]) -> IntArray:
    """Rebuild a column of integers from its shuffled bytes, reversing `_planes`."""
    entries = np.ascontiguousarray(planes.T).view("<u4")
    return entries.reshape(-1).astype(np.int64)


def _planes(column: IntArray) -> bytes:
    """Byte-shuffle a column: emit the lowest byte of every entry, then the next byte, and so on."""
    entries = column.astype("<u4").view(np.uint8).reshape(-1, _BYTES_EACH)
    return entries.T.tobytes()
