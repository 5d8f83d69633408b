"""Whether a bundled experiment does as it says, and still takes the way it took."""

import fcntl
import json
import shutil
from pathlib import Path

from protocols.types import MILLISECOND
from sim.cli.run import in_full
from sim.emulator.driver import emulate, prepare_emulation
from sim.emulator.support import missing_support
from sim.experiment import open_scenario, run_experiment
from sim.outcomes.metrics import evaluate_expectations, is_built_in
from sim.outcomes.outcome import Outcome
from sim.scenario.files import ScenarioFile
from sim.scenario.modes import mode_of
from sim.scenario.overrides import with_overrides
from tests.sim.modes.drawn_traffic import differences

HASHES_FILE = Path(__file__).with_name("trace_hashes.json")
"""The trace hashes, under seed 1, of the bundled experiments that take less than a CPU minute.

Most changes to a node alter every hash, so slower experiments are judged by their expectations
alone. To give an experiment a hash, add its name with an empty string, and run it with `--renew`.
"""


def hashes() -> dict[str, str]:
    kept: dict[str, str] = json.loads(HASHES_FILE.read_text(encoding="utf-8"))
    return kept


def renew(name: str, trace_hash: str) -> None:
    """Replace an experiment's trace hash, if it has one, after a deliberate change to nodes."""
    with HASHES_FILE.open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # `make long` runs several experiments at once
        kept = {each: trace_hash if each == name else old for each, old in sorted(hashes().items())}
        HASHES_FILE.write_text(json.dumps(kept, indent=2) + "\n", encoding="utf-8")


def unmet(name: str, renews: bool = False) -> tuple[str, ...]:
    """What of its expectations did not come true with whole nodes under the heap driver, another
    trace, and packets that fare otherwise in the mode that it runs in by itself."""
    document = open_scenario(name)
    if document.scenario.programs:
        return _unmet_in_emulator(document)
    outcome = run_experiment(in_full(document), "heap", seed=1)
    missed = _missed(document, outcome)
    if mode_of(document.scenario, document.folder, "heap") != "full":
        missed += differences(outcome, run_experiment(document, "heap", seed=1), MILLISECOND)[:3]
    missed += [f"{own} replaces a built-in metric" for own in outcome.measured if is_built_in(own)]
    if renews:
        renew(name, outcome.trace_hash)
    elif (stored := hashes().get(name)) not in (None, outcome.trace_hash):
        missed.append(f"trace {outcome.trace_hash}, not {stored}")
    return (*missed, *outcome.broken)


def unmet_with(name: str, changes: dict[str, str]) -> tuple[str, ...]:
    """Run an experiment with invariants and the changes of `--set`, and return what it missed."""
    document = open_scenario(name)
    overrides = [("invariants", "true"), *changes.items()]
    document = document.with_scenario(with_overrides(document.scenario, overrides))
    outcome = run_experiment(document, "heap", seed=1)
    missed = _missed(document, outcome)
    if not any(curve.points for curve in outcome.curves):
        missed.append("it draws no figure")
    return (*missed, *outcome.broken)


def skip_reason(name: str) -> str:
    """Return why this computer cannot run a bundled experiment, or "" if it can."""
    commands = [each.run for each in open_scenario(name).scenario.programs or ()]
    if not commands:
        return ""
    absent = sorted({word for each in commands if not shutil.which(word := each.split()[0])})
    if absent:
        return f"{' and '.join(absent)} is not installed"
    if any("-C bbr" in each for each in commands) and not _may_use_bbr():
        return "this kernel does not let users choose BBR"
    return missing_support() or ""


def _may_use_bbr() -> bool:
    available = Path("/proc/sys/net/ipv4/tcp_available_congestion_control")
    return available.exists() and "bbr" in available.read_text(encoding="ascii").split()


def _unmet_in_emulator(document: ScenarioFile) -> tuple[str, ...]:
    """Run an experiment with programs, which has no trace hash and needs an idle computer."""
    outcome, _ = emulate(prepare_emulation(document, seed=1))
    return (*_missed(document, outcome), *outcome.broken)


def _missed(document: ScenarioFile, outcome: Outcome) -> list[str]:
    clauses = evaluate_expectations(document.scenario, outcome)
    return [f"{e.name}: {e.measured:g}, not {e.expected:g}" for e in clauses if not e.met]
