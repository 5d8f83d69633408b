"""Assemble a daemon's model serving components, and dispatch incoming messages to them."""

import shutil

import trio

from meshd.apps.serving.chat import Chats
from meshd.apps.serving.controllers import ModelControllers
from meshd.apps.serving.gateway import Gateway
from meshd.apps.serving.logic.tombstones import Tombstone
from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.model_workers import FOLDER
from meshd.apps.serving.replica_host import ReplicaHost
from meshd.apps.serving.servers.relay import ServerRelay
from meshd.apps.serving.summaries import Summaries
from meshd.daemon.applications.streams import MeshStreams
from meshd.daemon.context import DaemonContext
from protocols import serve
from protocols.types import NodeId


class Serving:
    """The three roles of a daemon in model serving, which share one messenger.

    The daemon is the controller of the models that were served from it, the host of the replicas
    that controllers place on it, and the gateway through which local programs use any model.
    """

    def __init__(self, context: DaemonContext, streams: MeshStreams, nursery: trio.Nursery) -> None:
        self._context = context
        self._nursery = nursery
        self.messenger = messenger = ModelMessenger(context, streams, nursery)
        self.controllers = ModelControllers(context, messenger)
        self.host = ReplicaHost(context, messenger, nursery)
        self.gateway = Gateway(context, messenger, nursery, self.controllers.groups.tombstones)
        self.chats = Chats(self.gateway)
        self.relay = ServerRelay(self.gateway)
        self.summaries = Summaries(context, messenger)
        self.controllers.groups.on_ended = self._on_ended
        messenger.on_message = self._on_message
        messenger.on_heard = self.gateway.on_heard
        messenger.on_broken = self.gateway.on_broken

    def start(self) -> None:
        """Remove stale worker directories, restore the saved deployments and run their
        controllers.
        """
        shutil.rmtree(self._context.home / FOLDER, ignore_errors=True)  # Left over from a crash.
        self.controllers.restore()
        self._nursery.start_soon(self.controllers.run)

    def _on_ended(self, tombstone: Tombstone) -> None:
        """Stop this node's replicas and clients of a model, whoever controls them."""
        self.host.unload_model(tombstone.term.model)
        self.gateway.on_ended(tombstone)

    def _on_directory(self, node: NodeId, directory: serve.Directory) -> None:
        self.controllers.on_directory(node, directory)
        if directory.model_id is not None:
            self.controllers.has_ended(directory.model_id, node)
        self.gateway.on_directory(node, directory)
        self.summaries.on_directory(node, directory)

    def _on_message(self, node: NodeId, message: serve.ServeMessage) -> None:
        match message:
            case serve.Infer() | serve.Step() | serve.CacheRows() | serve.DropCache():
                self.host.on_work(node, message)
            case serve.Inferred() | serve.SampledToken() | serve.CacheMiss() | serve.Rejected():
                self.gateway.on_reply(node, message)
            case serve.Load() if not self.controllers.has_ended(message.model_id, node):
                self.host.on_load(node, message)
            case serve.Unload():
                self.host.on_unload(node, message)
            case serve.ReplicaState():
                self.controllers.on_state(node, message)
            case serve.Locate():
                self.controllers.on_locate(node, message)
            case serve.ControlState():
                self.controllers.on_control_state(node, message)
            case serve.Directory():
                self._on_directory(node, message)
