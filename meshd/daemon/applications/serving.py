"""The three parts that a daemon may play for served models, and which of them hears what."""

from __future__ import annotations

import shutil

import trio

from meshd.daemon.applications.chat import Chats
from meshd.daemon.applications.controllers import ModelControllers
from meshd.daemon.applications.gateway import Gateway
from meshd.daemon.applications.messenger import ModelMessenger
from meshd.daemon.applications.model_workers import FOLDER
from meshd.daemon.applications.replicas import ReplicaHost
from meshd.daemon.applications.streams import MeshStreams
from meshd.daemon.context import DaemonContext
from protocols import serve
from protocols.types import NodeId


class Serving:
    """Keeper of the models that were served here, host of replicas, and gateway of clients."""

    def __init__(self, context: DaemonContext, streams: MeshStreams, nursery: trio.Nursery) -> None:
        self._context = context
        self._nursery = nursery
        self.messenger = messenger = ModelMessenger(context, streams, nursery)
        self.controllers = ModelControllers(context, messenger)
        self.host = ReplicaHost(context, messenger, nursery)
        self.gateway = Gateway(context, messenger, nursery)
        self.chats = Chats(self.gateway)
        messenger.on_message = self._on_message
        messenger.on_heard = self.gateway.on_heard
        messenger.on_broken = self.gateway.on_broken

    def start(self) -> None:
        shutil.rmtree(self._context.home / FOLDER, ignore_errors=True)  # left by a crash
        self.controllers.restore()
        self._nursery.start_soon(self.controllers.run)

    def _on_message(self, node: NodeId, message: serve.ServeMessage) -> None:
        match message:
            case serve.Infer() | serve.Step() | serve.CacheRows() | serve.DropCache():
                self.host.on_work(node, message)
            case serve.Inferred() | serve.SampledToken() | serve.CacheMiss() | serve.Rejected():
                self.gateway.on_reply(node, message)
            case serve.Load():
                self.host.on_load(node, message)
            case serve.Unload():
                self.host.on_unload(node, message)
            case serve.ReplicaState():
                self.controllers.on_state(node, message)
            case serve.Locate():
                self.controllers.on_locate(node, message)
            case serve.Directory():
                self.gateway.on_directory(node, message)
