"""Encodes contact plans for a recording, and restores identical contacts and light delays."""

from dataclasses import replace

import numpy as np
import numpy.typing as npt

from meshd.node.recording.entries import RecordedPlan
from meshd.orbits.contacts.plan import ContactColumns, ContactPlan, PlanHeader, assemble
from meshd.orbits.contacts.trajectory import FloatArray, IntArray, trajectory_of
from protocols.errors import InputError


def encode_plan(plan: ContactPlan) -> RecordedPlan:
    """Convert a contact plan to its entry in a recording.

    The plan must have been computed from a constellation, as other plans have no trajectory.
    """
    trajectory = plan.trajectory
    assert trajectory is not None, "only plans of a sky can be recorded"
    ints = (plan.a, plan.b, plan.begin, plan.finish)
    a, b, begin, finish = (column.astype("<i8").tobytes() for column in ints)
    return RecordedPlan(
        sky_digest=plan.sky_digest,
        policy_code=plan.policy_code,
        digest=plan.digest,
        names=plan.names,
        kinds=plan.kinds,
        start=plan.start,
        end=plan.end,
        columns=(a, b, begin, finish, _bytes(plan.rate_bps)),
        first=trajectory.first,
        step_ns=trajectory.step_ns,
        states=(_bytes(trajectory.positions), _bytes(trajectory.velocities)),
        sites_failed=plan.sites_failed,
        back_bps=b"" if plan.is_symmetric else _bytes(plan.back_bps),
        booked=plan.booked,
    )


def decode_plan(recorded: RecordedPlan) -> ContactPlan:
    """Rebuild a contact plan from its entry in a recording.

    Raises:
        InputError: "recording-damaged" if the sizes of the stored arrays are inconsistent.
    """
    try:
        a, b, begin, finish, rate = recorded.columns
        columns = ContactColumns(_ints(a), _ints(b), _ints(begin), _ints(finish), _floats(rate))
        knots = (-1, len(recorded.names), 3)
        positions, velocities = (_floats(states).reshape(knots) for states in recorded.states)
        header = PlanHeader(
            recorded.sky_digest,
            recorded.policy_code,
            recorded.digest,
            recorded.names,
            recorded.kinds,
            recorded.start,
            recorded.end,
        )
        trajectory = trajectory_of(recorded.first, recorded.step_ns, (positions, velocities))
        light = trajectory, trajectory.light_time_ns
        back_bps = _floats(recorded.back_bps or rate)
        plan = assemble(header, columns, *light, recorded.sites_failed, back_bps=back_bps)
        return replace(plan, booked=recorded.booked)
    except (ValueError, IndexError) as error:
        message = f"plan {recorded.digest[:12]} cannot be read: {error}"
        raise InputError("recording-damaged", message) from None


def _bytes(array: FloatArray) -> bytes:
    return array.astype("<f8").tobytes()


def _ints(data: bytes) -> IntArray:
    array: npt.NDArray[np.int64] = np.frombuffer(data, "<i8").astype(np.int64)
    return array


def _floats(data: bytes) -> FloatArray:
    array: npt.NDArray[np.float64] = np.frombuffer(data, "<f8").astype(np.float64)
    return array
