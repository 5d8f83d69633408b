"""`Simulation`, a simulated mesh that plain Python creates, steps and closes.

with sim.Simulation("quickstart", seed=1) as mesh:
    mesh.run_for(5)
"""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Callable, Iterable, Mapping
from functools import partial, wraps
from pathlib import Path
from typing import Any, get_args

from msgspec.structs import replace

from sim.drivers.discrete_event import NodeMesh
from sim.drivers.experiment_mesh import ExperimentMesh
from sim.drivers.scenario_runner import ScenarioRunner
from sim.drivers.stepping import Stepper, ThreadStepper
from sim.experiment import drawn_for, open_scenario, prepare
from sim.scenario.actions import ApplicationAction
from sim.scenario.files import ScenarioFile, scenario_from_mapping
from sim.scenario.modes import mode_of
from sim.scenario.script_actions import caller_script, may_do
from sim.scenario.topology import with_truth


def _blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(self: Simulation, /, *arguments: Any, **keys: Any) -> Any:
        return self._stepper.call(partial(method, self._mesh, *arguments, **keys))

    return call


class Simulation:
    """A simulated mesh with all calls of `ExperimentMesh`, which need no `await` here."""

    def __init__(
        self,
        scenario: Mapping[str, Any] | str | Path,
        seed: int = 1,
        *,
        actions: Iterable[str] = (),
    ) -> None:
        script = caller_script(actions)
        if isinstance(scenario, Mapping):
            texts = dict.fromkeys(("name", "question", "method", "expectation"), "simulation")
            checked = scenario_from_mapping({**texts, **scenario, "script": script})
            document = ScenarioFile(Path(script), "", checked)
        else:
            document = open_scenario(str(scenario))
        document = document.with_scenario(replace(document.scenario, script=script))
        document = drawn_for(document, seed)
        asked = document.scenario
        topology = with_truth(prepare(document), asked, seed)
        mode = mode_of(asked, document.folder, "heap")
        has_tasks = may_do(asked, document.folder, *get_args(ApplicationAction))
        self._stepper = ThreadStepper() if has_tasks else Stepper()
        nodes = self._stepper.call(partial(NodeMesh, asked, topology, seed, mode))
        self._mesh = ExperimentMesh(ScenarioRunner(asked, topology, nodes))
        last = nodes.users.world.close if nodes.users else lambda: None
        self.close = weakref.finalize(self, self._stepper.close, last)

    def __getattr__(self, name: str) -> Any:
        method = getattr(ExperimentMesh, name, None)
        if inspect.isfunction(method):
            return partial(_blocking(method), self)
        return getattr(self._mesh, name)

    def __enter__(self) -> Simulation:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
