"""Predicts which blobs a new version of a resident program will send to each of its nodes."""

from collections.abc import Sequence

from meshd.scheduler.jobs.coordinator.offers import options_of
from meshd.scheduler.residents.copy_rows import Version
from meshd.scheduler.residents.history import VersionRow
from meshd.scheduler.residents.rollout import Rollout
from protocols.jobspec import NO_OPTIONS, JobSpec, image_cids
from protocols.platforms import image_for
from protocols.resident import ResidentState
from protocols.types import Cid, NodeId


def possible_versions(
    rollout: Rollout, history: Sequence[VersionRow], node: NodeId
) -> list[JobSpec]:
    """Return the versions of which a node stores at least one, or none if that is uncertain.

    They are the version in its last report and those that it may have switched to since, because a
    node releases the files of a version once it has proven a later one.
    """
    member = rollout.nodes.get(node)
    if member is None or member.owes_removal or (report := member.report) is None:
        return []
    state = ResidentState.parse(report.state)
    has_ordered_version = state in (ResidentState.PROVING, ResidentState.RUNNING)
    is_behind = report.version < report.ordered
    is_resting = state.is_stopped or state in (ResidentState.BACKOFF, ResidentState.STOPPING)
    # After a takeover, a node's number may be that of the earlier origin's version.
    is_own_number = not rollout.row.order.takeover
    if not (has_ordered_version or (is_own_number and (is_behind or is_resting))):
        return []
    rows = {row.number: row for row in history}
    latest = rollout.row.order.version
    if rollout.is_held(node) and rollout.row.previous:
        latest = rollout.row.previous.version
    first = report.ordered + 1 if state == ResidentState.ROLLED_BACK else report.version + 1
    later = range(first, max(latest, report.ordered) + 1)
    if report.goal is None or report.version not in rows or not all(n in rows for n in later):
        return []
    if rows[report.version].stamp > report.stamp:  # An origin that lost its state reuses numbers.
        return []
    return [rows[number].spec for number in (report.version, *later)]


def lacking_blobs(spec: JobSpec, versions: Sequence[JobSpec], features: Sequence[str]) -> set[Cid]:
    """Return the blobs of a version that a node may have to fetch.

    Args:
        versions: The node's `possible_versions`.
        features: The features that it advertises, which choose the platform of an image.
    """
    needed = set(spec.cids) if _lacks_platform(spec, features) else _stored_blobs(spec, features)
    stored = [_stored_blobs(version, features) for version in versions]
    return {cid for cid in needed if not (stored and all(cid in each for each in stored))}


def _lacks_platform(spec: JobSpec, features: Sequence[str]) -> bool:
    return bool(spec.image and not image_for(spec.image, features))


def _stored_blobs(spec: JobSpec, features: Sequence[str]) -> set[Cid]:
    """Return the blobs that a node with these features is sure to store for a version."""
    options = options_of(spec, spec.shards[0], features) or NO_OPTIONS
    cids = set(Version(0, spec, options).cids)
    if _lacks_platform(spec, features):
        layers = image_cids(options.image)
        cids.difference_update(layers, *spec.parts_of(layers).values())
    return cids
