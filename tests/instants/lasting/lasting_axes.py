"""The axes of the comparison: features, meshes and faults, written with the keys of a scenario.

Every mesh has the nodes a to d. Users work at a, programs mostly run on b and c, and d relays.
"""

from dataclasses import dataclass
from typing import Any

Keys = dict[str, Any]

NODES = ("a", "b", "c", "d")

EARLY_S = 10
"""Start of a fault that comes before the work, early enough for neighbours to notice it."""

BEGIN_S = 30
"""Time at which users ask for the work."""

ORBIT_S = 600
PASS_S = 100

ONSETS = ("before", "during")
"""A fault begins before the work, or while its first shard runs."""

DURATIONS_S = {"15m": 900, "2h": 7200}
"""The durations of faults. The first outlasts the nodes' timeouts, and the second their retries."""


@dataclass(frozen=True, slots=True)
class Feature:
    """A small use of one feature."""

    timeline: list[Keys]
    operators: int = 0
    is_overdue: bool = False
    """Whether every fault outlasts the job's deadline, so that only the user's node may be away."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The links of a mesh. Each is named by its two nodes, the one nearer to the user first."""

    cables: tuple[str, ...]
    passes: tuple[tuple[str, int], ...] = ()
    """Each link that exists once in an orbit, with the second at which its pass begins."""

    @property
    def links(self) -> tuple[str, ...]:
        return (*self.cables, *(link for link, _ in self.passes))

    @property
    def busy_s(self) -> float:
        """A time at which the first shard is running."""
        return min((begin_s for _, begin_s in self.passes), default=BEGIN_S) + 0.5

    @property
    def recovery_s(self) -> int:
        """Time after the end of a fault within which the work must end."""
        return 3 * ORBIT_S if self.passes else 600

    def scenario_keys(self, end_s: float) -> Keys:
        """Return the nodes, the cables and the passes until two orbits after `end_s`."""
        return {
            "members": NODES,
            "cables": [{"between": [*link], "light": "2ms"} for link in self.cables],
            "contacts": [
                {"between": [*link], "from": f"{at_s}s", "to": f"{at_s + PASS_S}s"}
                for link, begin_s in self.passes
                for at_s in range(begin_s, int(end_s) + 2 * ORBIT_S, ORBIT_S)
            ],
        }


MESHES = {
    "ring": Layout(("ab", "bc", "dc", "ad")),
    "line": Layout(("ab", "bd", "dc")),
    "passes": Layout(("ad",), (("db", 100), ("ac", 150), ("ab", 400), ("dc", 450))),
}
"""A ring has a second path, and a line has none. In `passes`, a and d are ground stations."""

NODE_FAULTS: dict[str, Keys] = {
    "dead": {"do": "kill"},
    "drained": {"do": "drain"},
    "full": {"do": "fill-disk"},
    "isolated": {"do": "partition"},
    "mute": {"do": "partition", "one_way": True},
    "paused": {"do": "pause"},
    "ahead": {"do": "skew", "by": "59s"},
}

LINK_FAULTS: dict[str, Keys] = {
    "cut": {"do": "cut"},
    "one-way": {"do": "cut", "one_way": True},
    "lossy": {"do": "disturb", "loss": 0.2},
}

DISK_FAULTS: dict[str, Keys] = {
    "no-space": {"do": "fill-disk", "how": "full"},
    "locked": {"do": "fill-disk", "how": "locked"},
    "hung": {"do": "fill-disk", "how": "hangs"},
}
"""The faults of a node under which its commits wait, whereas `full` only refuses blobs."""

SHORTAGES: dict[str, Keys] = {
    "no-memory": {"do": "starve", "of": "memory"},
    "no-tasks": {"do": "starve", "of": "tasks"},
}
"""The faults of a node under which the kernel harms every run."""

ABSENCES = ("dead", "isolated", "mute", "paused")
"""The faults of a node under which the others go on without it, even if it is a job's sink."""

FAULTS = NODE_FAULTS | LINK_FAULTS | DISK_FAULTS | SHORTAGES


def _action(do: str, node: str = "a", at_s: float = BEGIN_S, **keys: Any) -> Keys:
    return {"do": do, "from": node, "at": f"{at_s}s", **keys}


def _job(**keys: Any) -> Keys:
    defaults = {"to": "a", "estimate_s": 1.0, "deadline_s": 86_400.0, "model_bytes": 1000}
    return _action("submit", **defaults | keys)


_WORKERS = ["b", "c"]
_LARGE = {"model_bytes": 70_000, "output_bytes": 70_000}
"""Sizes at which blobs are fetched, because they do not fit into an offer or a result."""

FEATURES = {
    "plain": Feature([_job(shards=4, on=_WORKERS, **_LARGE)]),
    "sink": Feature([_job(shards=2, on=_WORKERS, to="d", **_LARGE)]),
    "stages": Feature([_job(shards=2, stages=2, gather=True, on=_WORKERS, **_LARGE)]),
    "verified": Feature([_job(shards=1, verify="dup", on=["a", *_WORKERS])]),
    "copies": Feature([_job(shards=2, on=_WORKERS, publish="tiles", publish_copies=2)]),
    # One operator has a and c, and the other b and d. A copy stays with its operator.
    "operators": Feature(
        [_job(shards=1, on=["a"], operator="any", publish="tiles", publish_copies=2)], operators=2
    ),
    "chain": Feature(
        [
            _job(name="first", shards=1, on=_WORKERS, publish="tiles"),
            _job(name="second", outputs_of="first", on=["a"]),
        ]
    ),
    "gather": Feature(
        [
            _job(name="first", shards=2, on=["c"], publish="tiles"),
            _job(name="second", outputs_of="first", takes="all", on=["a"]),
        ]
    ),
    "files": Feature(
        [_action("publish", "c", 5, name="raw/1"), _job(published="raw/*", on=["a", "b"])]
    ),
    # The files exist before any fault, and on cables their runs end just after `busy_s`.
    "standing": Feature(
        [
            _action("standing", at_s=5, on=_WORKERS, estimate_s=23.0, **_LARGE),
            *(_action("publish", node, 8, name=f"raw/{node}") for node in _WORKERS),
        ]
    ),
    "service": Feature(
        [_action("serve", turns=3, every="2s", on=_WORKERS, state_bytes=70_000, guardians=1)]
    ),
    "model": Feature(
        [
            _action("serve-model", at_s=BEGIN_S - 1, on=_WORKERS),
            _action("infer", count=3, rate_hz=1.0, wait="3h"),
        ]
    ),
    "letters": Feature(
        [
            _action("post", at_s=BEGIN_S + after_s, to="c", stream="log", lifetime="24h")
            for after_s in (0, 0.495, 0.499)
        ]
    ),
    "ledger": Feature([_action("serve", turns=3, every="2s", guardians=3, state_bytes=40_000)]),
    # On cables, the canary is proving the update at `busy_s`.
    "resident": Feature(
        [
            _action("start-resident", at_s=5, on=_WORKERS, healthy_after="2s"),
            _action("update-resident", canary="b", healthy_after="2s", program_bytes=70_000),
        ]
    ),
    # The service's first leader is b, which has nothing to write between its two turns.
    "idle": Feature([_action("serve", "b", 3, turns=2, every="90s", guardians=3)]),
    # The other guardians end the job, and a learns that only after its deadline.
    "overdue": Feature(
        [_job(shards=2, on=_WORKERS, guardians=3, deadline_s=400.0, **_LARGE)], is_overdue=True
    ),
}
