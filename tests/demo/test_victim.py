"""The demo kills a satellite whose loss costs the job some work."""

from types import SimpleNamespace

from meshd.demo.measurements import JOB, FleetProbe
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.jobs.states import Phase


def daemon_with(states):
    """Return a stand-in for a daemon whose shards, by their numbers, are in the given states."""
    shards = [((JOB, number, 1), SimpleNamespace(state=state)) for number, state in states.items()]
    runner = SimpleNamespace(view=lambda: shards)
    return SimpleNamespace(node=SimpleNamespace(scheduler=SimpleNamespace(runner=runner)))


def test_shards_whose_results_are_on_their_way_do_not_count_as_running():
    daemons = {
        "done": daemon_with({0: RunState.DONE, 1: RunState.DONE}),
        "busy": daemon_with({2: RunState.RUNNING}),
    }
    fleet = SimpleNamespace(daemons=daemons, name_of=str, kill=daemons.pop)
    rows = [SimpleNamespace(holder=name, phase=Phase.HELD) for name in ("done", "done", "busy")]
    job = SimpleNamespace(job=JOB, rows=rows)
    assert FleetProbe(fleet).kill_holder(job, set()) == ("busy", 1)
    assert list(daemons) == ["done"]
