"""The summaries by which a daemon learns the state of a model that another daemon controls.

A presence lists only the names of a controller's models. The summary comes with the answer to a
probe, so it costs nothing until a user asks for it.
"""

import trio

from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.model_names import PublishedModel
from meshd.apps.serving.schema import ControllerReport, ServedModel
from meshd.daemon.context import DaemonContext
from protocols.bounds import TEXT_MAX
from protocols.serve import ASSIGNMENTS_MAX, Directory, Locate, ModelSummary, Usage
from protocols.types import NodeId

ANSWER_S = 2.0
"""Real time for which a daemon waits for a controller's summary."""


def summarize(model: ServedModel) -> ModelSummary:
    """Return the summary of a model that this daemon controls."""
    assert model.status in ("ready", "loading", "failed")
    serving = [NodeId(row.node) for row in model.replicas if row.role == "serving"]
    return ModelSummary(
        status=model.status,
        over=tuple(place[:TEXT_MAX] for place in model.over[:ASSIGNMENTS_MAX]),
        serving=tuple(serving[:ASSIGNMENTS_MAX]),
        clients=len(model.clients),
        handovers=model.hand_over_count,
    )


class Summaries:
    """Asks the controllers on other nodes for the summaries of their models."""

    def __init__(self, context: DaemonContext, messenger: ModelMessenger) -> None:
        self._context = context
        self._messenger = messenger
        self._waiting: dict[trio.MemorySendChannel[ModelSummary], PublishedModel] = {}
        """The model for which each request in progress waits."""

    async def ask(self, model: PublishedModel) -> ControllerReport | None:
        """Return the report of a model's controller, or None if none comes within `ANSWER_S`.

        A controller that is unknown or too old is not asked.
        """
        if not self._context.node.cluster.directory.knows(model.controller):
            return None
        sender, receiver = trio.open_memory_channel[ModelSummary](1)
        self._waiting[sender] = model
        report = None
        try:
            self._messenger.send(model.controller, Locate(model.name, Usage(), is_probe=True))
            with trio.move_on_after(ANSWER_S):
                report = self._report(await receiver.receive())
        finally:
            self._waiting.pop(sender, None)
        return report

    def on_directory(self, node: NodeId, directory: Directory) -> None:
        """Pass the summary in a controller's answer to the requests that wait for it."""
        if directory.summary is None:
            return
        for sender, model in list(self._waiting.items()):
            if (model.controller, model.name) == (node, directory.name):
                del self._waiting[sender]
                sender.send_nowait(directory.summary)

    def _report(self, summary: ModelSummary) -> ControllerReport:
        return ControllerReport(
            status=summary.status,
            over=list(summary.over),
            serving=[self._context.names.name_of(node) for node in summary.serving],
            client_count=summary.clients,
            hand_over_count=summary.handovers,
        )
