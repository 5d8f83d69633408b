"""Random fleets with orbits, whose sky changes while they work.

Polar satellites without lasers pass over a station near the North Pole in every orbit. Their
catalogues and bookings are inline files, so a scenario needs nothing beside it.
"""

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from msgspec import UNSET

from meshd.orbits.sky.formats.tle import circle_lines
from sim.fuzz.pass_errors import TOLERATED_S, draw_truth
from sim.fuzz.recovery_time import fleet_recovery_s
from sim.scenario.actions import Action, FillDisk, Kill, Outage, PublishSky, Submit, Wipe
from sim.scenario.schema import LinkRules, Liveness, NodeRules, Scenario

ORBIT_S = 5_760
"""Period of the satellites' orbits, which are about 570 km high."""

TICK_S = 600
"""Interval between the instants at which a version can take effect."""

BUSY_ORBITS = 4
"""Number of orbits within which all versions take effect and all faults end."""

SPARE_ORBITS = 2
"""Number of extra orbits that a job may wait after that, since a version may cancel a pass."""

MOVED_S = 40
"""Maximum time by which new elements move a satellite along its first orbit, either way."""

HOME = "north"
"""The name of the station that exists from the start, and at which jobs are submitted."""

Orbit = tuple[int, float, float]
"""A satellite's catalogue number, the right ascension of its node, and its mean anomaly."""


class SkyUpdateScenario:
    """Draws a fleet, one to five versions of its sky, its jobs and its faults.

    Args:
        errors: The random stream for a `[truth]`, or None if passes happen as predicted.
    """

    def __init__(self, rng: Random, errors: Random | None = None) -> None:
        self._rng = rng
        self._errors = errors
        self._orbits: dict[str, Orbit] = {}
        """The satellites that the latest version has."""
        self._launched = 0
        self._files: dict[str, str] = {}
        self.faults: Counter[str] = Counter()

    def draw(self, name: str) -> Scenario:
        """Return the scenario, whose jobs fail at their deadlines if they take too long."""
        rng = self._rng
        for _ in range(rng.randint(2, 3)):
            self._add_satellite()
        first = tuple(self._orbits)
        catalog = self._catalog(moved_s=0)
        busy_s = BUSY_ORBITS * ORBIT_S
        sizes = [(rng.choice((1, 2, 4)), rng.choice((60, 600, 3_000))) for _ in range(2)]
        due_s = busy_s + fleet_recovery_s(sizes, ORBIT_S, SPARE_ORBITS)
        end_s = due_s + 2 * ORBIT_S
        jobs = tuple(self._job(number, *size, due_s) for number, size in enumerate(sizes))
        operators = rng.choice((0, 0, 1))
        versions = self._versions(first, end_s, is_open=not operators)
        faults = tuple(self._fault(first, versions) for _ in range(rng.choice((0, 1, 2))))
        truth = self._errors and draw_truth(self._errors, TOLERATED_S / 2, self.faults)
        return Scenario(
            name=name,
            question="Does every invariant hold while the sky changes?",
            method=f"{len(first)} x satellite, {len(versions)} x version of the sky.",
            expectation="No invariant breaks, and every job is completed by its deadline.",
            duration=f"{end_s}s",
            catalog=catalog,
            stations=(f"{HOME}=86,0",),
            link=LinkRules(isl="none", min_elevation_deg=10.0, antennas=4),
            node=NodeRules(commit=f"{rng.choice((0, 10))}ms", operators=operators),
            jobs=jobs,
            timeline=(*versions, *faults),
            liveness=Liveness(f"{busy_s}s", f"{end_s - busy_s}s"),
            sample_every=f"{end_s}s",
            inline_files=tuple(self._files.items()),
            truth=truth or UNSET,
        )

    def _job(self, number: int, shards: int, estimate_s: int, due_s: int) -> Submit:
        at_s = self._rng.randrange(10, 3 * ORBIT_S)
        return Submit(
            source=HOME,
            sink=HOME,
            name=f"job {number}",
            shards=shards,
            estimate_s=float(estimate_s),
            deadline_s=float(due_s - at_s),
            at=f"{at_s}s",
        )

    def _versions(self, first: tuple[str, ...], end_s: int, *, is_open: bool) -> list[PublishSky]:
        """Return the versions, which take effect in the order of their publication.

        A simulated operator owns no station, so in a certified mesh nodes must ignore a new one.
        """
        rng = self._rng
        kinds: list[Callable[[], dict[str, Any]]] = [
            *(self._new_elements, self._new_elements, self._launch, self._retirement),
            self._new_station,
        ]
        updates = [kind() for kind in rng.sample(kinds, rng.randint(1, 3))]
        if is_open and rng.random() < 1 / 2:
            updates += self._bookings(end_s)
        times_s = sorted(rng.randrange(10, 2 * ORBIT_S) for _ in updates)
        lasting = [name for name in first if name in self._orbits]
        versions = []
        effective_s = 0
        for at_s, keys in zip(times_s, updates, strict=True):
            lead_s = rng.choice((60, 60, ORBIT_S // 2, ORBIT_S + TICK_S))
            effective_s = max(effective_s, -(-(at_s + lead_s) // TICK_S) * TICK_S)
            source = rng.choice(lasting) if rng.random() < 0.25 else HOME
            keys |= {"at": f"{at_s}s", "effective": f"{effective_s}s"}
            if "stations" in keys and not is_open:
                keys["exceed_authority"] = True
            versions.append(PublishSky(source=source, **keys))
        return versions

    def _new_elements(self) -> dict[str, Any]:
        return {"files": self._catalog(MOVED_S)}

    def _launch(self) -> dict[str, Any]:
        self._add_satellite()
        return {"files": self._catalog(MOVED_S), "add": True}

    def _retirement(self) -> dict[str, Any]:
        del self._orbits[self._rng.choice(sorted(self._orbits))]
        return {"files": self._catalog(MOVED_S), "complete": True}

    def _new_station(self) -> dict[str, Any]:
        return {"stations": f"new={self._rng.choice((-86, 84))},90"}

    def _bookings(self, end_s: int) -> list[dict[str, Any]]:
        """Return two updates: one books all passes of the first station, and one cancels some."""
        edges_s = (0, 3 * ORBIT_S, 4 * ORBIT_S, end_s + 4 * ORBIT_S)
        rows = {
            name: [f"{HOME},{name},+{edges_s[k]}s,+{edges_s[k + 1]}s\n" for k in range(3)]
            for name in self._orbits
        }
        header = "station,satellite,start,end\n"
        self._files["booked.csv"] = header + "".join(row for own in rows.values() for row in own)
        self._files["cancelled.csv"] = header + rows[self._rng.choice(sorted(rows))][1]
        return [{"bookings": "booked.csv"}, {"cancel_bookings": "cancelled.csv"}]

    def _add_satellite(self) -> None:
        """Add a satellite whose catalogue number, and thus its index, is anywhere among others."""
        rng = self._rng
        self._launched += 1
        number = 90_000 + 10 * rng.randrange(100) + self._launched
        self._orbits[f"sat-0-{self._launched}"] = number, rng.uniform(0, 360), rng.uniform(0, 360)

    def _catalog(self, moved_s: float) -> str:
        """Add a file of the present satellites, each moved a little, and return its name."""
        epoch = f"26001.{49_000_000 + len(self._files):08d}"
        lines: list[str] = []
        for name, (number, node_deg, place_deg) in self._orbits.items():
            place_deg += self._rng.uniform(-moved_s, moved_s) * 360 / ORBIT_S
            orbit = 90.0, node_deg, place_deg % 360, 86_400 / ORBIT_S
            lines += name, *circle_lines(number, f"26{number % 1_000:03d}A", epoch, *orbit)
        name = f"catalog-{len(self._files)}.tle"
        self._files[name] = "\n".join(lines) + "\n"
        return name

    def _fault(self, satellites: tuple[str, ...], versions: list[PublishSky]) -> Action:
        """Return a fault that begins around a publication, or at any later time."""
        rng = self._rng
        published_s = int(rng.choice(versions).at.removesuffix("s"))
        at = f"{published_s + rng.choice((-5, 0, 1, rng.randrange(ORBIT_S)))}s"
        lasting = f"{rng.choice((10, 900, ORBIT_S))}s"
        node = rng.choice((HOME, *satellites))
        faults: list[tuple[str, Action]] = [
            ("crash", Kill(nodes=(node,), at=at, lasting=lasting, torn=True)),
            ("crash", Kill(nodes=(node,), at=at, lasting="10s")),
            ("isolate one", Outage(nodes=(node,), at=at, lasting=lasting)),
            ("ENOSPC", FillDisk(nodes=(node,), at=at, lasting=lasting)),
            ("lost disk", Wipe(nodes=(rng.choice(satellites),), at=at)),
        ]
        name, action = rng.choice(faults)
        self.faults[name] += 1
        return action
