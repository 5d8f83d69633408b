"""Asks a simulated node about the runs of a job, as `meshd job logs` does."""

from meshd.core.job_requests import RunsInspection
from protocols.types import MINUTE
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.world import World


def inspect(world: World, job, shard: int | None = None, at: str = "ground", tails: bool = True):
    answers = []
    watcher = RequestWatcher()
    watcher.on_answer = answers.append
    world.requests.ask(ClientRequest(at, RunsInspection(job, shard, tails), "logs"), watcher)
    world.run_while(lambda: not answers, world.now + MINUTE)
    return answers[0]
