"""Prints and checks the results of `meshd demo --constellation spacex-odc`."""

from meshd.demo.million import MillionFacts, TracedPath


def broken_promises(facts: MillionFacts) -> list[str]:
    """Return a message for each of the demo's checks that this run failed."""
    killed = facts.job.killed
    promises = {
        "a round trip was faster than light allows": all(
            # The satellites move a little between the round trip and its prediction.
            each.measured_rtt_ms > 0.99 * each.predicted_rtt_ms
            for each in (facts.route, facts.repaired)
        ),
        "not every shard was delivered": facts.job.completed == facts.job.shards,
        "the predictions differ from a local run": facts.job.matches_local,
        "no satellite of the path was killed": killed in facts.route.path,
        "the path was not repaired": killed not in facts.repaired.path,
    }
    return [failure for failure, kept in promises.items() if not kept]


def summary(facts: MillionFacts) -> str:
    """Format the results of the demo as a text table."""
    job = facts.job
    return "\n".join(
        (
            "",
            f"  satellites   {facts.satellites:,}, of which all without a daemon are only formulas",
            f"  daemons      {facts.daemons} started, {facts.daemons_alive} alive at the end",
            f"  route        London > Sydney, {_round_trip(facts.route)}",
            f"  killed       {job.killed}, while the job ran",
            f"  repaired     London > Sydney, {_round_trip(facts.repaired)}",
            f"  job          {job.completed} of {job.shards} shards on {job.holders} satellites, "
            f"delivered to Sydney in {job.seconds:.1f} s",
            f"  result       {job.accuracy:.2%} of {job.held_out} held-out digits read correctly; "
            f"{'same as' if job.matches_local else 'NOT as'} a local run",
            f"  time         {facts.seconds:.1f} s (light time emulated)",
        )
    )


def _round_trip(route: TracedPath) -> str:
    return (
        f"{route.hops} hops; round trip {route.predicted_rtt_ms:.1f} ms predicted, "
        f"{route.measured_rtt_ms:.1f} ms measured"
    )
