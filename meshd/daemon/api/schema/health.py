"""Records of the control API that describe the problems of the nodes of a mesh."""

import msgspec


class NodeProblem(msgspec.Struct):
    """A problem of some node, as that node has reported it or another has observed it."""

    code: str
    """Stable code that identifies the kind of problem."""
    message: str
    """Human-readable description of the problem. It may be another node's text."""
    advice: str
    """Suggested fix."""
    since: str
    """Time at which the problem began, or first occurred."""
    count: int
    """Number of times that a one-off event has occurred; 0 for a lasting condition."""
    reported_at: str
    """Time of the latest report or observation. The problem may have ended since."""
    age_s: float
    """Mission time that has passed since `reported_at`."""
    witness: str | None
    """Name of the node that observed the problem; null if the affected node reported it."""


class ProblemGroup(msgspec.Struct):
    """The other nodes that have one kind of problem."""

    nodes: int
    """Number of nodes with this problem."""
    names: list[str]
    """Names of up to 10 of those nodes, starting with the one that has had it longest."""
    first: NodeProblem
    """The problem of the first of those nodes."""
