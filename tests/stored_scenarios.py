"""Scenarios that the swarm once generated, stored so that they do not change with its generator.

A file is an ordinary scenario, which `meshsim run FILE --seed N` runs. Its opening comments give
the seed, which decides the nodes' keys and random choices, and the planted bugs that it catches.

- `tests/mutants/scenarios` holds a scenario that catches each planted bug. CI runs a few of them,
  and `make long` all. To add one, run `python -m tests.mutants NAME --store`, with `--shrink` for a
  smaller one.
- `tests/sim/regressions` holds the scenarios that found real bugs. To add one, shrink the failing
  seed with `meshsim shrink` before you fix the bug, and add the line `# Seed: N`. Then name it in
  `tests/sim/test_campaign_findings.py`. CI runs all of them, which `tests/tidy` checks.
"""

import json
import re
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sim.fuzz.seed_run import SeedResult, run_scenario
from sim.scenario.files import parse_scenario, to_toml
from sim.scenario.schema import Scenario

REGRESSIONS = Path(__file__).parent / "sim" / "regressions"
"""The folder of the scenarios that found a bug which has since been fixed."""


@dataclass(frozen=True, slots=True)
class StoredScenario:
    """A scenario with the seed to run it with, and the names of the planted bugs it catches."""

    scenario: Scenario
    seed: int
    catches: tuple[str, ...] = ()

    @classmethod
    def from_file(cls, path: Path) -> StoredScenario:
        text = path.read_text()
        (seed,) = re.findall(r"^# Seed: (\d+)$", text, re.MULTILINE)
        catches = re.findall(r"^# Catches: (\S+)$", text, re.MULTILINE)
        return cls(parse_scenario(text, path), int(seed), tuple(catches))

    def write(self, path: Path) -> None:
        """Write the scenario with one line for each action, job, flow and link."""
        lines = [f"# Seed: {self.seed}", *(f"# Catches: {name}" for name in self.catches)]
        for key, value in tomllib.loads(to_toml(self.scenario)).items():
            if isinstance(value, list) and value and isinstance(value[0], dict):
                lines += [f"{key} = [", *(f"  {_inline(item)}," for item in value), "]"]
            else:
                lines.append(f"{key} = {_inline(value)}")
        path.write_text("\n".join(lines) + "\n")

    def run(self) -> SeedResult:
        return run_scenario(self.scenario, self.seed)


def violation_in(name: str) -> str:
    """Run the named scenario of `REGRESSIONS`; describe what it violates, or return ""."""
    return StoredScenario.from_file(REGRESSIONS / f"{name}.toml").run().details


def _inline(value: Any) -> str:
    if isinstance(value, dict):
        return "{ " + _joined(f"{key} = {_inline(each)}" for key, each in value.items()) + " }"
    if isinstance(value, list):
        return f"[{_joined(map(_inline, value))}]"
    return json.dumps(value)


def _joined(items: Iterable[str]) -> str:
    return ", ".join(items)
