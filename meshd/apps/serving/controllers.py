"""Run the controllers of the models that were served from this daemon, or that it has taken over.

The module connects each sans-I/O `ModelController` to the network and the clock, and saves the
deployments so that they survive a restart.
"""

import re
from typing import NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from meshd.apps.serving.controller_groups import ControllerGroups, origin_of
from meshd.apps.serving.controller_lookups import ControllerLookups
from meshd.apps.serving.logic.controller import ModelController, Outgoing
from meshd.apps.serving.logic.deployment import Deployment, ModelVersion
from meshd.apps.serving.logic.failover import ControllerGroup
from meshd.apps.serving.logic.host_rules import ModelConstraints
from meshd.apps.serving.logic.server_logs import ServerLogs
from meshd.apps.serving.logic.tombstones import REVOKED, explanation_of, new_model_id
from meshd.apps.serving.logic.versions import VersionHandover, describe_changes, with_update
from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.model_names import MODELS_FILE, MODELS_MAX, published_models
from meshd.apps.serving.name_conflicts import NameConflicts
from meshd.apps.serving.reports import describe_controller, with_handover, with_versions
from meshd.apps.serving.schema import ServedModel, ServeRequest, UpdateModelRequest
from meshd.apps.serving.servers.specs import requested_server
from meshd.apps.serving.summaries import summarize
from meshd.cluster.conditions import NodeCondition
from meshd.core import ModelsChanged, Note
from meshd.core.refusals import refusal
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.resident_versions import with_secrets
from meshd.daemon.saved_files import SavedFile
from meshd.host.adapters.address import in_base58
from meshd.node.requests.job_operator import resolve_operator
from meshd.orbits.sky.places import place_in
from meshd.orbits.sky.regions import RADIUS_KM, find_region
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import GroundStation
from meshd.queries.region import RegionQuery
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR
from meshd.scheduler.placement.succession import Place
from protocols import cid as cids
from protocols.errors import InputError, MeshError, NotFound, ProtocolError
from protocols.faults import keyed
from protocols.gpus import GPU_ACCELERATORS
from protocols.jobspec import ANY_ACCELERATOR, CPU, PlacementSpec
from protocols.serve import ControlState, Directory, Locate, ModelSpec, ReplicaState
from protocols.servers import ServerSpec
from protocols.types import NodeId

TICK_S = 0.2
"""Interval, in real seconds, at which each controller re-evaluates its replica assignments."""

IDLE_TICK_S = 5.0
"""Interval at which a daemon with tombstones but no groups checks that their models have ended."""

NODES_MAX = 256
"""Maximum number of nodes that the names and patterns of `--on` may match."""

_NAME = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)
"""Pattern for a valid model name: 1 to 64 letters, digits, dots, underscores and hyphens."""


class ResolvedRequest(NamedTuple):
    """The parts of a request to serve a model that its validation has parsed and looked up."""

    places: tuple[Place, ...]
    constraints: ModelConstraints
    server: ServerSpec | None


class ModelControllers:
    """Runs one `ModelController` for each model whose controller group has chosen this daemon."""

    def __init__(self, context: DaemonContext, messenger: ModelMessenger) -> None:
        self.kept: dict[str, ModelController] = {}
        """The running controllers, keyed by model name."""
        self._handovers: dict[str, VersionHandover] = {}
        """The other versions of each model in `kept`."""
        self.logs: dict[str, ServerLogs] = {}
        """The output of the replicas of each model in `kept`."""
        self.groups = ControllerGroups(context, self.kept)
        self._conflicts = NameConflicts(context, self.groups)
        self._lookups = ControllerLookups(context)
        self._saved: list[Deployment] = []
        self._save_error = ""
        self._context = context
        self._messenger = messenger
        self._file = SavedFile(
            context.home / MODELS_FILE, list[Deployment], context.restore_failures
        )
        self._wakeup = trio.Event()

    def restore(self) -> None:
        """Restart the controllers of the deployments saved on disk. An unreadable file is
        reported.
        """
        advice = "serve them again: meshd model serve MODEL"
        self._saved = self._file.restore("its models are not served", advice) or []
        self.groups.restore(self._saved)
        self._report_lost_blobs(self._saved)
        self._advance_groups([])

    def _report_lost_blobs(self, deployments: list[Deployment]) -> None:
        """Record which of the saved models cannot be loaded because their blobs are gone."""
        context = self._context
        lost = [
            each.spec.name for each in deployments if not all(map(context.blobs.has, each.blobs))
        ]
        if lost:
            message = f"the files of these served models are gone: {', '.join(lost)}"
            advice = f"stop each, and serve it again: meshd model stop {lost[0]}"
            self._file.report(message, advice, "blob-missing")

    async def run(self) -> None:
        """Advance all controllers and send their messages, every `TICK_S` and after each change."""
        while True:
            self._wakeup = trio.Event()
            for name, controller in self.kept.items():
                if (group := self._group_of(controller)).is_current:
                    self._advance_controller(name, controller, group)
            self._advance_groups(self._conflicts.probes(self.kept))
            idle_s = IDLE_TICK_S if self.groups.tombstones.names else float("inf")
            with trio.move_on_after(TICK_S if self.groups.by_model else idle_s):
                await self._wakeup.wait()

    def _group_of(self, controller: ModelController) -> ControllerGroup:
        return self.groups.by_model[controller.deployment.spec.id]

    def _advance_controller(
        self, name: str, controller: ModelController, group: ControllerGroup
    ) -> None:
        controller.term = group.term.number
        now = self._context.clock.now()
        handover = self._handovers[name]
        controller, deployment, outgoing = handover.advance(controller, group.deployment, now)
        self.kept[name] = controller
        if deployment != group.deployment:
            group.revise(deployment)
        self._send(outgoing)
        outgoing, changes = controller.advance(now)
        group.placement = controller.placement
        self._send(outgoing)
        for each in filter(None, (controller, handover.trial)):
            self._lookups.send(each)
        for change in changes:
            fields = {"model": name, "node": change.after, "why": change.why}
            self._context.driver.report(Note("model-moved", {**fields, "stage": change.stage}))

    def _advance_groups(self, replies: Outgoing) -> None:
        """Advance the controller groups, act on their terms, and send their messages.

        A term is stored before it is sent. If that fails, the peers do not hear from this node.
        """
        self._conflicts.resolve_own()
        outgoing = replies + self.groups.advance()
        self._follow_terms()
        try:
            self.groups.save()
            self._save([group.deployment for group in self.groups.own()])
        except MeshError as error:
            if error.message != self._save_error:
                self._context.driver.report(Note(error.code, {"message": error.message}))
            self._save_error = error.message
        else:
            self._save_error = ""
            self._send(outgoing)

    def _follow_terms(self) -> None:
        """Start and end controllers, so that this daemon runs those that the terms assign to it."""
        before = dict(self.kept)
        for name, controller in before.items():
            if not (group := self._group_of(controller)).is_controller:
                del self.kept[name], self.logs[name]
                self._announce_end(controller, self._handovers.pop(name), group)
        for group in self.groups.by_model.values():
            is_new = group.is_controller and group.deployment.spec.name not in self.kept
            if is_new and len(self.kept) < MODELS_MAX:
                self._start_controller(group)
        if self.kept != before:
            self._publish()

    def _announce_end(
        self, controller: ModelController, handover: VersionHandover, group: ControllerGroup
    ) -> None:
        """Tell the replicas and clients of a former controller if its model has ended."""
        if (tombstone := self.groups.tombstones.get(group.term.model)) is None:
            return
        hosts = dict.fromkeys(node for node, _ in controller.replicas)
        group.inform(filter(self.groups.can_take_tombstones, hosts))
        for node in dict.fromkeys((*hosts, *controller.clients)):
            self.has_ended(group.term.model, node)
        self._send(controller.stop(explanation_of(tombstone.reason)))
        for each in handover.controllers:
            self._send(each.unloads())

    def has_ended(self, model: int, node: NodeId) -> bool:
        """Return whether a model has ended, and if so send its tombstone to a node that uses it."""
        tombstone = self.groups.tombstones.get(model)
        if tombstone and node != self._context.me and self.groups.can_take_tombstones(node):
            self._messenger.send(node, tombstone.message)
        return tombstone is not None

    def start(self, request: ServeRequest) -> ServedModel:
        """Start serving a model whose blobs are in this daemon's store, unless it is a dry run.

        Returns:
            The report of the model before any replica is loaded, with all settings as changes.

        Raises:
            NotFound: "blob-missing" if one of the model's blobs has not been uploaded.
            MeshError: Any error of `check`, or "bad-service" if the model's fields are invalid.
        """
        deployment = self._deployment(request, self.check(request))
        name_of = self._context.names.name_of
        if not request.dry_run:
            self._check_blobs(deployment)
            self._save([*(group.deployment for group in self.groups.own()), deployment])
            self.groups.found(deployment)
            self._follow_terms()
        here = name_of(self._context.me)
        model = ServedModel(request.name, request.kind, here, "loading", origin=here)
        model.changes = describe_changes(None, deployment, name_of)
        if request.dry_run:
            model.room = {"models that this daemon serves": MODELS_MAX - len(self.kept)}
        return with_versions(model, deployment)

    def update(self, group: ControllerGroup, request: UpdateModelRequest) -> list[str]:
        """Order a new version of a model that was served from here, and return what it changes.

        Nothing is ordered in a dry run, or if nothing changes.

        Raises:
            MeshError: "wrong-kind" if the kind differs, or as `start` does.
        """
        self._check_certificate()
        spec = group.deployment.spec
        if request.kind != spec.public_kind:
            message = f"{spec.name} is a model of kind {spec.public_kind}, and its clients cannot "
            message += f"use one of kind {request.kind}; serve that under another name, or first "
            raise MeshError("wrong-kind", f"{message}run: meshd model stop {spec.name}")
        resolved = self._resolve(request)
        new = self._deployment(replace(request, name=spec.name), resolved, group.deployment.ordered)
        changes = describe_changes(group.deployment.ordered, new, self._context.names.name_of)
        if request.retry and group.deployment.failure and not changes:
            changes = ["the version that was rolled back is tried again"]
        if changes and not request.dry_run:
            self._check_blobs(new)
            revised = with_update(group.deployment, new)
            self._save([revised if g is group else g.deployment for g in self.groups.own()])
            group.revise(revised)
            self._advance_groups([])
            self._wakeup.set()
            self.groups.save()  # Repeated, so that the caller learns of a failure.
        return changes

    def describe(self, name: str) -> ServedModel | None:
        """Describe a model that this daemon controls or has served, or else return None."""
        context = self._context
        name_of = context.names.name_of
        if (controller := self.kept.get(name)) is not None:
            group = self._group_of(controller)
            model = describe_controller(context, controller)
            model = with_versions(model, group.deployment)
            model = with_handover(context, model, self._handovers[name])
        elif (own := self.groups.own_named(name)) is not None:
            group = own
            kind = group.deployment.spec.public_kind
            model = ServedModel(name, kind, name_of(group.term.controller), "elsewhere")
            model = with_versions(model, group.deployment)
        else:
            return None
        return replace(model, origin=name_of(group.term.origin))

    def _deployment(
        self, request: ServeRequest, resolved: ResolvedRequest, present: Deployment | None = None
    ) -> Deployment:
        """Return a model as a request describes it. A secret may keep its value from `present`."""
        places, constraints, server = resolved
        now = self._context.clock.now()
        nodes = () if request.over else self._nodes(request)
        counts = request.replicas, max(request.replicas, request.replicas_max)
        spec = self._spec(request, server)
        deployment = Deployment(spec, now, places, nodes, *counts)
        if server and request.server:
            earlier = present.server.job if present and present.server else None
            job = with_secrets(server.job, request.server.secrets, earlier)
            deployment = replace(deployment, server=replace(server, job=job))
        if constraints != ModelConstraints():
            deployment = replace(deployment, constraints=constraints)
        if (version := ModelVersion(request.program, request.project)) != ModelVersion():
            deployment = replace(deployment, version=version)
        return deployment

    def _check_blobs(self, version: Deployment) -> None:
        for cid in version.blobs:
            if not self._context.blobs.has(cids.check(cid, InputError)):
                raise NotFound("blob-missing", f"the blob {cid} is not in this daemon's store")

    def _nodes(self, request: ServeRequest) -> tuple[NodeId, ...]:
        """Return the nodes that a request names. Those of a pattern are in the order of names."""
        names = self._context.names
        is_revoked = self._context.node.trust.is_revoked
        nodes: dict[NodeId, None] = {}
        for text in request.on:
            matches = sorted(names.matching(text), key=names.name_of)
            nodes |= dict.fromkeys([each for each in matches if not is_revoked(each)] or matches)
        if len(nodes) > NODES_MAX:
            message = keyed(
                t"<--on> matches {len(nodes):,} nodes, but at most {NODES_MAX} are allowed"
            )
            raise InputError("bad-service", keyed(t"{message}; use <--label> instead"))
        return tuple(nodes)

    def check(self, request: ServeRequest) -> ResolvedRequest:
        """Validate a request to serve a model, as far as that is possible before its blobs arrive.

        Raises:
            InputError: "bad-service" if the name or the placement is invalid.
            MeshError: "service-exists" if the name is taken, "services-full" if this daemon already
                serves `MODELS_MAX` models, "node-too-old" if a named node is too old,
                "no-candidates" if no node meets the constraints, or "revoked" if this node's
                certificate is.
            NotFound: "unknown-node" or "unknown-operator" if the request names an unknown one.
        """
        name = request.name
        context = self._context
        self._check_certificate()
        if not _NAME.fullmatch(name):
            message = f"{name!r} is not a valid name; give --name 1 to 64 letters, digits or . _ -"
            raise InputError("bad-service", message)
        others = {each.name.lower(): each.controller for each in published_models(context)}
        for group in self.groups.by_model.values():
            if group.is_member:
                others[group.deployment.spec.name.lower()] = group.term.controller
        if (controller := others.get(name.lower())) is not None:
            where = "" if controller == context.me else f" at {context.names.name_of(controller)}"
            message = f"{name} is served already; choose another --name, use `meshd model update`, "
            raise MeshError(
                "service-exists", f"{message}or stop it{where}: meshd model stop {name}"
            )
        if any(each.name == name and not each.row.stopped for each in context.node.services.view()):
            message = f"a service is already called {name}; choose another --name"
            raise MeshError("service-exists", message)
        if len(self.kept) >= MODELS_MAX:
            raise MeshError("services-full", f"this daemon already serves {MODELS_MAX} models")
        return self._resolve(request)

    def _check_certificate(self) -> None:
        if self._context.node.trust.is_revoked(self._context.me):
            raise MeshError(REVOKED, "this node's certificate was revoked; get a new one")

    def _resolve(self, request: ServeRequest) -> ResolvedRequest:
        """Check where and how a model is to run. A pattern may match nodes that cannot host it."""
        context = self._context
        places = self.places(request)
        for node in (context.names.find(text) for text in request.on if "*" not in text):
            if context.node.cluster.directory.is_too_old(node):
                message = f"{context.names.name_of(node)}: {NodeCondition.TOO_OLD.sentence}"
                raise MeshError("node-too-old", f"{message}; until then, leave it out")
            self._messenger.streams.check_node(node)
        server = requested_server(context, request)
        constraints = self._constraints(request, server)
        self._check_hosts(request, constraints, server)
        return ResolvedRequest(places, constraints, server)

    def _constraints(self, request: ServeRequest, server: ServerSpec | None) -> ModelConstraints:
        """Return the constraints of a request with their names resolved, or raise `MeshError`."""
        context = self._context
        if request.only_in_region and not request.over:
            raise InputError(
                "bad-service", keyed(t"<--only-in-region> needs a place: add <--region> PLACE")
            )
        if request.sunlit and context.plan_source is None:
            advice = "omit it, or start the daemon with --constellation"
            raise InputError("bad-service", keyed(t"<--sunlit> needs orbits; {advice}"))
        if request.kind == "chat" and request.spread:
            raise InputError(
                "bad-service", keyed(t"a language model has one replica; omit <--spread>")
            )
        if request.kind == "chat" and request.accelerator not in (ANY_ACCELERATOR, CPU):
            raise InputError(
                "bad-service", keyed(t"a language model runs on the CPU; omit <--accelerator>")
            )
        _check_gpus(request)
        named = self._nodes(request)
        placement = PlacementSpec(
            labels=tuple(request.labels),
            operator=in_base58(request.operator),
            nodes=named if request.over else (),
            spread=request.spread,
            sunlit=request.sunlit,
        )
        placement = resolve_operator(context, placement, named)
        limits = server.job.limits if server else request
        gpus = limits.gpus or msgspec.UNSET, limits.gpu_memory_mb or msgspec.UNSET
        return ModelConstraints(placement, request.accelerator, request.only_in_region, *gpus)

    def _check_hosts(
        self, request: ServeRequest, constraints: ModelConstraints, server: ServerSpec | None
    ) -> None:
        """Raise "no-candidates" if the constraints rule out every node that could host a replica.

        In a lattice, a node that meets them may still be found over a far place.
        """
        context = self._context
        reader = self.groups.coverage_reader
        is_free = constraints == ModelConstraints() and server is None
        if is_free or (context.node.roll_calls and not request.on):
            return
        rules = reader.rules_for(constraints, (), server)
        hosts = reader.hosts(self._nodes(request))
        if hosts and all(map(rules.permanent_refusal, hosts)):
            reasons = rules.explain(hosts, rules.permanent_refusal)
            raise MeshError("no-candidates", f"no node known here may host the model ({reasons})")

    def stop(self, name: str) -> bool:
        """Stop a model for good: unload its replicas, notify its clients and release its blobs.

        Returns:
            False, with nothing done, unless this daemon controls the model or is its origin.

        Raises:
            MeshError: "unwritable-file" if the change cannot be stored, or "other-operator" if the
                model was served from another operator's node.
        """
        own = self.groups.own()
        groups = (*map(self._group_of, self.kept.values()), *own)
        group = next((each for each in groups if each.deployment.spec.name == name), None)
        if group is None:
            return False
        context = self._context
        if not context.node.scheduler.ownership.has_say(context.me, *origin_of(group)):
            origin = context.names.name_of(group.term.origin)
            message = f"{name} belongs to the operator of {origin}, and not to this node's"
            raise MeshError(OTHER_OPERATOR, f"{message}; ask that operator to stop it")
        self._save([each.deployment for each in own if each is not group])
        self.groups.stop(group)
        group.inform(filter(self.groups.can_take_tombstones, (n for n, _ in group.placement.ready)))
        self._advance_groups([])
        self.groups.save()  # Repeated, so that the caller learns of a failure.
        return True

    def on_control_state(self, node: NodeId, state: ControlState) -> None:
        """Pass a peer's term to the model's group, and take over the replicas that it reports."""
        try:
            replies = self.groups.on_state(node, state)
        except ProtocolError as error:
            return self._context.driver.report(refusal(node, error))
        now = self._context.clock.now()
        for name, before in self.kept.items():
            if before.deployment.spec.id != state.term.model:
                continue
            group = self._group_of(before)
            controller = self._handovers[name].follow(before, group.deployment, now)
            self.kept[name] = controller
            # Another term may report the replicas of another version.
            is_same = state.term == group.term or group.deployment.ordered.identity.number == 1
            if state.placement is not None and (is_same or controller is not before):
                controller.inherit(state.placement, now)
        self._advance_groups(replies)
        self._wakeup.set()

    def on_directory(self, node: NodeId, directory: Directory) -> None:
        """Resolve the conflict if another node's model has the name of one of this node's."""
        if directory.spec is None:
            return
        if self._conflicts.on_rival(node, replace(directory.spec, id=directory.model_id)):
            self._advance_groups([])

    def on_state(self, node: NodeId, state: ReplicaState) -> None:
        """Pass a replica's state report to the controller of its model."""
        now = self._context.clock.now()
        for name, handover in self._handovers.items():
            handover.on_state(node, state, now)
            for controller in (self.kept[name], *handover.controllers):
                self.logs[name].add(controller, node, state, now)
        for controller in self.kept.values():
            if controller.deployment.version_id == state.model:
                was_loaded = controller.is_loaded(node, state.stage)
                controller.on_state(node, state, now)
                if controller.is_loaded(node, state.stage) != was_loaded:
                    self._wakeup.set()

    def on_locate(self, node: NodeId, locate: Locate) -> None:
        """Reply to a client that asks where a model's replicas are.

        There is no reply if another node is or may be the controller. The client then keeps its
        directory until it learns of that node.
        """
        groups = (group for group in self.groups.by_model.values() if not group.term.is_stopped)
        controller = self.kept.get(locate.name)
        if controller is not None and locate.is_probe:
            summary = summarize(describe_controller(self._context, controller))
            self._send([(node, replace(controller.directory_for(node), summary=summary))])
        elif controller is not None and self._group_of(controller).is_current:
            now = self._context.clock.now()
            if locate.version in (None, controller.deployment.version_id):
                self._send(controller.on_locate(node, locate.usage, now))
            else:
                self._send(self._handovers[locate.name].on_locate(node, locate, now))
        elif not locate.is_probe and all(g.deployment.spec.name != locate.name for g in groups):
            if (tombstone := self.groups.tombstones.latest_named(locate.name)) is not None:
                self.has_ended(tombstone.term.model, node)
            message = explanation_of(tombstone.reason if tombstone else "")
            self._send([(node, Directory(locate.name, None, message=message))])

    def _send(self, outgoing: Outgoing) -> None:
        for node, message in outgoing:
            self._messenger.send(node, message)

    def _create_controller(self, deployment: Deployment) -> ModelController:
        context = self._context
        reader = self.groups.coverage_reader
        return ModelController(context.me, deployment, reader, context.node.cluster.pace)

    def _start_controller(self, group: ControllerGroup) -> None:
        context = self._context
        name = group.deployment.spec.name
        self.kept[name] = controller = self._create_controller(group.deployment)
        self._handovers[name] = VersionHandover(self._create_controller, context.node.cluster.pace)
        self.logs[name] = ServerLogs()
        controller.inherit(group.placement, context.clock.now())
        if group.term.number and group.is_current:
            context.driver.report(Note("model-taken-over", {"model": name}))

    def _publish(self) -> None:
        """Announce the kinds and names of this daemon's models to the mesh, and wake up `run`."""
        specs = (controller.deployment.spec for controller in self.kept.values())
        self._context.driver.post(ModelsChanged(tuple(f"{s.public_kind}.{s.name}" for s in specs)))
        self._wakeup.set()

    def _save(self, deployments: list[Deployment]) -> None:
        """Store the deployments that were served from this daemon, if they have changed."""
        if deployments == self._saved:
            return
        self._file.write(deployments)
        self._saved = deployments
        self._report_lost_blobs(deployments)
        if not deployments:  # Without the file, the next start does not import the serving code.
            self._file.path.unlink()

    def _spec(self, request: ServeRequest, server: ServerSpec | None) -> ModelSpec:
        kind = "onnx" if request.kind == "embedding" else request.kind
        memory_mb = server.job.limits.memory_mb if server else request.memory_mb
        if memory_mb is None or (kind == "server" and server is None):
            raise InputError("bad-service", "a server needs 'server', and other models 'memory_mb'")
        fields = [request.name, kind, request.parts, memory_mb << 20]
        fields += [request.quota_hz, request.vocabulary, request.context]
        model = new_model_id(self._context.clock.now(), self._context.laboratory.random_id())
        try:
            spec = msgspec.convert([model, *fields], ModelSpec)
        except msgspec.ValidationError as error:
            raise InputError("bad-service", f"the model cannot be served: {error}") from None
        is_whole = len(spec.parts) == 1 and spec.public_kind == request.kind
        if not (server or (is_whole if spec.kind == "onnx" else spec.vocabulary and spec.context)):
            message = (
                "an onnx model has one part, an embedding model has one part and a vocabulary, "
                "and a chat model has a vocabulary and a context"
            )
            raise InputError("bad-service", message)
        return spec

    def places(self, request: ServeRequest) -> tuple[Place, ...]:
        """Resolve the `--region` arguments of a request into places, or raise `InputError`."""
        source = self._context.plan_source
        places = []
        if unused := sorted(request.outlines.keys() - set(request.over)):
            raise InputError("bad-service", f"the outline {unused[0]!r} is not listed in 'over'")
        for text in request.over:
            if source is None:
                fault = keyed(t"<--region> {text} needs a daemon with a constellation")
                advice = keyed(t"omit <--region>, or start the daemon with --constellation")
                raise InputError("bad-service", keyed(t"{fault}; {advice}"))
            outline = request.outlines.get(text, "")
            sky = source.at(self._context.clock.now()).sky
            station = None if outline else _station_at(sky, text)
            point = f"{station.latitude_deg:f},{station.longitude_deg:f}" if station else text
            radius_km = RADIUS_KM if request.radius_km is None else request.radius_km
            motion = (request.speed_km_h, request.heading_deg)
            query = RegionQuery(point, radius_km, *motion, outline=outline)
            region = query.region(self._context.clock.now())
            name = region.area.name if region.area else (station and station.name) or text
            has_radius = request.radius_km is not None or station is None or request.only_in_region
            places.append(Place(name, region, has_radius))
        return tuple(places)


def _check_gpus(request: ServeRequest) -> None:
    """Raise "bad-service" if a request asks for GPUs that its model could not use."""
    if not (request.gpus or request.gpu_memory_mb):
        return
    option = "--gpu-memory" if request.gpu_memory_mb else "--gpus"
    if request.kind == "chat":
        message = t"a language model and its stages run on the CPU; omit {option:key}"
    elif request.accelerator not in (ANY_ACCELERATOR, *GPU_ACCELERATORS):
        message = t"{option:key} needs <--accelerator> cuda or tensorrt, or none at all"
    elif request.gpu_memory_mb and (request.gpus or 1) > 1:
        message = t"<--gpu-memory> is a part of one GPU: remove it, or <--gpus>"
    else:
        return
    raise InputError("bad-service", keyed(message))


def _station_at(sky: Sky, text: str) -> GroundStation | None:
    """Return the station, city or point that `--region` names, or None if it names a larger region.

    Raises:
        InputError: "bad-service" if it names a satellite.
        NotFound: "unknown-site" if it names nothing.
    """
    try:
        station = place_in(sky, text)
    except NotFound as unknown:
        try:
            find_region(text)
        except NotFound as error:
            raise NotFound(unknown.code, error.message) from None
        return None
    if not isinstance(station, int):
        return station
    if station < sky.n_satellites:
        raise InputError("bad-service", f"{text} is a satellite; name it with --on")
    return sky.stations[station - sky.n_satellites]
