"""Measures the commands that need no daemon: those of the sky and of the simulator.

No plain tool does this work, so it has no floor. `make bench ARGS='sky routes'` has baselines.
"""

from pathlib import Path

from tests.bench.features.costs import Use
from tests.bench.features.trial import Trial, shell

IRIDIUM = "--constellation iridium --at 2026-01-01T00:00:00Z"
"""The options that choose the constellation and the time."""

SCENARIO = """
members = ["g", "a", "b"]
cables = [{{between = ["g", "a"]}}, {{between = ["a", "b"]}}]
duration = "{seconds}s"

[[packets]]
count = {count}
rate_hz = 20.0
at = "2s"
"""
"""A scenario in which packets cross two cables."""


def _commands(lines: dict[str, str]) -> list[Use]:
    return [Use(feature, "command", line) for feature, line in lines.items()]


def sky(trial: Trial) -> None:
    route = f"meshd route London Sydney {IRIDIUM}"
    shell(route)  # This compiles the kernels, if they are missing.
    export = f"{IRIDIUM} --stations London,Sydney --for ${{N}}h -o $FRESH"
    lines = {
        "hours of links": f"meshd links London {IRIDIUM} --for ${{N}}h",
        "hours of a route": f"{route} --timeline ${{N}}h",
        "hours of an ION plan": f"meshd export ion {export}.ionrc",
        "hours of CZML": f"meshd export czml {export}.czml",
    }
    trial.measure([1, 12], *_commands(lines))


def simulator(trial: Trial) -> None:
    def write(count: int) -> None:
        Path(f"s{count}.toml").write_text(SCENARIO.format(seconds=count // 20 + 5, count=count))

    write(1)
    shell("meshsim run s1.toml --no-out")  # This compiles the kernels, if they are missing.
    lines = {
        "packets, simulated": "meshsim run s$N.toml -o run$N",
        "packets, plotted": "meshsim plot run$N",
    }
    trial.measure([100, 3000], *_commands(lines), prepare=write)
