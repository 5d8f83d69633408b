"""Computes the probability of a collision with Foster's two-dimensional method.

The method (Foster and Estes, NASA JSC-25898, 1992) assumes that both objects move in straight lines
during the encounter, and that their position errors are Gaussian and constant. The probability is
then the integral of the combined error over a disc of the hard-body radius, in the encounter
plane, which is perpendicular to the relative velocity.
"""

import math
from dataclasses import dataclass

import numpy as np
from scipy.integrate import quad
from scipy.special import ndtr

from meshd.orbits.sky.timescale import FloatArray
from meshd.queries.conjunctions.messages import ConjunctionMessage, ObjectState

CURVATURE_EFFECT_MAX = 0.03
"""Largest estimated effect of orbital curvature on the logarithm of a reliable probability.

The value was chosen on NASA's 53 test cases, where it separates the 29 that NASA flags (0.036 and
more) from the others (0.024 and less).
"""

ENCOUNTER_S_MAX = 100.0
"""Largest uncertainty of the time of closest approach (one sigma) for a reliable probability."""

_MISS_TOLERANCE_M = 2.0
"""Difference that rounding explains between the stated miss distance and that of the states."""


@dataclass(frozen=True, slots=True)
class Assessment:
    """The collision probability of a conjunction, with the reasons to doubt it."""

    miss_m: float
    speed_m_s: float
    probability: float | None
    """The probability of a collision, or None if the message does not define one."""
    warnings: tuple[str, ...]
    """The reasons why the probability is missing or unreliable."""


def assess(message: ConjunctionMessage, radius_m: float) -> Assessment:
    """Compute a conjunction's collision probability for a combined hard-body radius."""
    offset = message.second.position_m - message.first.position_m
    velocity = message.second.velocity_m_s - message.first.velocity_m_s
    miss_m = float(np.linalg.norm(offset))
    speed_m_s = float(np.linalg.norm(velocity))
    warnings = []
    if not math.isclose(miss_m, message.stated_miss_m, rel_tol=0.01, abs_tol=_MISS_TOLERANCE_M):
        warnings.append(
            f"the state vectors are {miss_m:,.0f} m apart, but the message gives a miss distance "
            f"of {message.stated_miss_m:,.0f} m"
        )
    plane = np.linalg.svd(velocity[None, :])[2][1:]  # two axes perpendicular to the velocity
    covariance = _inertial_covariance(message.first) + _inertial_covariance(message.second)
    variances, principal_axes = np.linalg.eigh(plane @ covariance @ plane.T)
    if speed_m_s == 0 or variances[0] <= 0:
        warnings.append(
            "the objects do not move relative to each other"
            if speed_m_s == 0
            else "the combined covariance is not positive definite"
        )
        return Assessment(miss_m, speed_m_s, None, tuple(warnings))
    plane = principal_axes.T @ plane
    for each in (message.first, message.second):
        if np.linalg.eigvalsh(each.covariance_m2)[0] <= 0:
            warnings.append(f"the covariance of {each.name} is zero or not positive definite")
    if velocity @ covariance @ velocity > (ENCOUNTER_S_MAX * speed_m_s**2) ** 2:
        warnings.append("the encounter is too slow for Foster's method, which assumes a brief one")
    elif abs(_curvature_effect(message, plane, variances)) > CURVATURE_EFFECT_MAX:
        warnings.append(
            "the position errors follow the curve of the orbits, which Foster's method takes to "
            "be straight, so the probability may be wrong by a large factor"
        )
    probability = integrate_disc(plane @ offset, np.sqrt(variances), radius_m)
    return Assessment(miss_m, speed_m_s, probability, tuple(warnings))


def integrate_disc(mean: FloatArray, sigmas: FloatArray, radius: float) -> float:
    """Integrate a two-dimensional Gaussian over a disc around the origin.

    Args:
        mean: The centre of the Gaussian, on its principal axes.
        sigmas: The standard deviations on those axes, the smaller one first.
        radius: The radius of the disc, in the same unit.
    """
    # The wide axis is integrated exactly, on the side where the normal distribution's tail is
    # computed without cancellation. The narrow one is integrated over the angle around the disc.
    narrow, wide = sigmas
    centre = abs(mean[1])

    def density(angle: float) -> float:
        half_chord = radius * math.cos(angle)
        chord = ndtr((half_chord - centre) / wide) - ndtr((-half_chord - centre) / wide)
        distance = (radius * math.sin(angle) - mean[0]) / narrow
        return float(math.exp(-(distance**2) / 2) * chord * half_chord)

    # A Gaussian that is much narrower than the disc would fall between the sample points, so the
    # range is split at every fourth sigma, out to where the density underflows.
    cuts = np.arcsin(np.clip((mean[0] + narrow * np.arange(-40, 41, 4)) / radius, -1, 1))
    area = quad(density, -math.pi / 2, math.pi / 2, points=cuts, epsabs=0, epsrel=1e-9, limit=200)
    return min(1.0, float(area[0] / (narrow * math.sqrt(2 * math.pi))))


def _curvature_effect(
    message: ConjunctionMessage, plane: FloatArray, variances: FloatArray
) -> float:
    """Estimate how much the curvature of the orbits changes the logarithm of the probability.

    The most likely collision has each object some way ahead of or behind its predicted position.
    An object that is displaced along its orbit lies below the straight line that the method
    assumes. The estimate is the change in the Gaussian's exponent when that drop is included.
    """
    offset = message.second.position_m - message.first.position_m
    velocity = message.second.velocity_m_s - message.first.velocity_m_s
    miss = plane @ offset
    gradient = plane.T @ (miss / variances)
    first_error = _inertial_covariance(message.first) @ gradient
    second_error = -_inertial_covariance(message.second) @ gradient
    true_offset = offset + second_error - first_error
    delay_s = -float(true_offset @ velocity / (velocity @ velocity))
    drop = _drop(message.second, second_error, delay_s) - _drop(message.first, first_error, delay_s)
    return float(np.sum((miss**2 - (miss + plane @ drop) ** 2) / variances) / 2)


def _drop(state: ObjectState, error: FloatArray, delay_s: float) -> FloatArray:
    """Return how far a position error along the orbit puts an object below its straight line."""
    radial, transverse, _ = _local_axes(state)
    ahead_m = transverse @ error
    travelled_m = np.linalg.norm(state.velocity_m_s) * delay_s
    depth_m = ahead_m * (ahead_m / 2 + travelled_m) / np.linalg.norm(state.position_m)
    return np.asarray(-depth_m * radial)


def _inertial_covariance(state: ObjectState) -> FloatArray:
    axes = _local_axes(state)
    return axes.T @ state.covariance_m2 @ axes


def _local_axes(state: ObjectState) -> FloatArray:
    """Return an object's radial, transverse and normal unit vectors as the rows of a matrix."""
    normal = np.cross(state.position_m, state.velocity_m_s)
    axes = np.array([state.position_m, np.cross(normal, state.position_m), normal])
    return np.asarray(axes / np.linalg.norm(axes, axis=1, keepdims=True))
