"""Runs the demo of `meshd demo --train`, and prints its results."""

from collections.abc import Callable

from meshd.cli.output import format_bytes, format_duration
from meshd.demo.interrupt import run_interruptibly
from meshd.demo.training import training_demo
from meshd.host.adapters.terminal import print_json, print_line


def show_training(report: Callable[[str], None], json: bool) -> None:
    """Run the training demo, and print a summary of its rounds."""
    facts = run_interruptibly(training_demo, report)
    if json:
        print_json(facts)
        return
    last = facts.rounds[-1]
    size = format_bytes(sum(each.bytes for each in facts.rounds))
    duration = format_duration(sum(each.seconds for each in facts.rounds))
    print_line(
        "",
        f"  training     {last.round} rounds of DiLoCo in {duration}, with {size} of weights moved",
        f"  satellites   {facts.satellites}, of which {facts.killed} was killed",
        f"  result       {last.accuracy:.1%} of held-out digits read correctly; "
        f"loss {last.loss:.4f}",
    )
