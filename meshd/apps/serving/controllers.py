"""Run the controllers of the models that were served from this daemon, or that it has taken over.

The module connects each sans-I/O `ModelController` to the network and the clock, saves the
deployments so that they survive a restart, and builds the status reports of the control API.
"""

from __future__ import annotations

import re
from typing import Literal

import msgspec
import trio
from msgspec.structs import replace

from meshd.apps.serving.controller_groups import ControllerGroups, origin_of
from meshd.apps.serving.controller_lookups import ControllerLookups
from meshd.apps.serving.logic.controller import Deployment, ModelController, Outgoing
from meshd.apps.serving.logic.failover import ControllerGroup
from meshd.apps.serving.logic.host_rules import ModelConstraints
from meshd.apps.serving.logic.tombstones import REVOKED, explanation_of, new_model_id
from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.model_names import MODELS_FILE, MODELS_MAX, published_models
from meshd.apps.serving.name_conflicts import NameConflicts
from meshd.apps.serving.schema import ClientRow, HandOverRow, ReplicaRow, ServedModel, ServeRequest
from meshd.apps.serving.summaries import summarize
from meshd.cluster.conditions import NodeCondition
from meshd.core import ModelsChanged, Note
from meshd.core.refusals import refusal
from meshd.daemon.context import DaemonContext
from meshd.daemon.saved_files import SavedFile
from meshd.host.adapters.address import in_base58
from meshd.node.requests.job_operator import resolve_operator
from meshd.orbits.sky.places import place_in
from meshd.orbits.sky.regions import RADIUS_KM, find_region
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.timescale import format_time
from meshd.queries.region import RegionQuery
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR
from meshd.scheduler.placement.succession import Place
from protocols import cid as cids
from protocols.errors import InputError, MeshError, NotFound, ProtocolError
from protocols.jobspec import ANY_ACCELERATOR, CPU, PlacementSpec
from protocols.serve import ControlState, Directory, Locate, ModelSpec, ReplicaState
from protocols.types import MILLISECOND, NodeId

TICK_S = 0.2
"""Interval, in real seconds, at which each controller re-evaluates its replica assignments."""

IDLE_TICK_S = 5.0
"""Interval at which a daemon with tombstones but no groups checks that their models have ended."""

_NAME = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)
"""Pattern for a valid model name: 1 to 64 letters, digits, dots, underscores and hyphens."""


class ModelControllers:
    """Runs one `ModelController` for each model whose controller group has chosen this daemon."""

    def __init__(self, context: DaemonContext, messenger: ModelMessenger) -> None:
        self.kept: dict[str, ModelController] = {}
        """The running controllers, keyed by model name."""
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
        specs = (deployment.spec for deployment in deployments)
        lost = [spec.name for spec in specs if not all(map(context.blobs.has, spec.blobs))]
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
        outgoing, changes = controller.advance(self._context.clock.now())
        group.placement = controller.placement
        self._send(outgoing)
        self._lookups.send(controller)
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
                del self.kept[name]
                self._announce_end(controller, group)
        for group in self.groups.by_model.values():
            is_new = group.is_controller and group.deployment.spec.name not in self.kept
            if is_new and len(self.kept) < MODELS_MAX:
                self._start_controller(group)
        if self.kept != before:
            self._publish()

    def _announce_end(self, controller: ModelController, group: ControllerGroup) -> None:
        """Tell the replicas and clients of a former controller if its model has ended."""
        if (tombstone := self.groups.tombstones.get(group.term.model)) is None:
            return
        hosts = dict.fromkeys(node for node, _ in controller.replicas)
        group.inform(filter(self.groups.can_take_tombstones, hosts))
        for node in dict.fromkeys((*hosts, *controller.clients)):
            self.has_ended(group.term.model, node)
        self._send(controller.stop(explanation_of(tombstone.reason)))

    def has_ended(self, model: int, node: NodeId) -> bool:
        """Return whether a model has ended, and if so send its tombstone to a node that uses it."""
        tombstone = self.groups.tombstones.get(model)
        if tombstone and node != self._context.me and self.groups.can_take_tombstones(node):
            self._messenger.send(node, tombstone.message)
        return tombstone is not None

    def start(self, request: ServeRequest) -> None:
        """Start serving a model whose blobs are in this daemon's store.

        Raises:
            NotFound: "blob-missing" if one of the model's blobs has not been uploaded.
            MeshError: Any error of `check`, or "bad-service" if the model's fields are invalid.
        """
        self.check(request)
        spec = self._spec(request)
        now = self._context.clock.now()
        for cid in spec.blobs:
            if not self._context.blobs.has(cids.check(cid, InputError)):
                raise NotFound("blob-missing", f"the blob {cid} is not in this daemon's store")
        nodes = () if request.over else tuple(map(self._context.names.find, request.on))
        counts = request.replicas, max(request.replicas, request.replicas_max)
        places = self.places(request)
        deployment = Deployment(spec, now, places, nodes, *counts)
        if (constraints := self._constraints(request)) != ModelConstraints():
            deployment = replace(deployment, constraints=constraints)
        self._save([*(group.deployment for group in self.groups.own()), deployment])
        self.groups.found(deployment)
        self._follow_terms()

    def check(self, request: ServeRequest) -> None:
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
        if context.node.trust.is_revoked(context.me):
            raise MeshError(REVOKED, "this node's certificate was revoked; get a new one")
        if not _NAME.fullmatch(name):
            message = f"{name!r} is not a valid name; give --name 1 to 64 letters, digits or . _ -"
            raise InputError("bad-service", message)
        others = {each.name.lower(): each.controller for each in published_models(context)}
        for group in self.groups.by_model.values():
            if group.is_member:
                others[group.deployment.spec.name.lower()] = group.term.controller
        if (controller := others.get(name.lower())) is not None:
            where = "" if controller == context.me else f" at {context.names.name_of(controller)}"
            message = f"{name} is served already; choose another --name, or stop it{where}: "
            raise MeshError("service-exists", f"{message}meshd model stop {name}")
        if any(each.name == name and not each.row.stopped for each in context.node.services.view()):
            message = f"a service is already called {name}; choose another --name"
            raise MeshError("service-exists", message)
        if len(self.kept) >= MODELS_MAX:
            raise MeshError("services-full", f"this daemon already serves {MODELS_MAX} models")
        self.places(request)
        for node in map(context.names.find, request.on):
            if context.node.cluster.directory.is_too_old(node):
                message = f"{context.names.name_of(node)}: {NodeCondition.TOO_OLD.sentence}"
                raise MeshError("node-too-old", f"{message}; until then, leave it out")
            self._messenger.streams.check_node(node)
        self._check_hosts(request)

    def _constraints(self, request: ServeRequest) -> ModelConstraints:
        """Return the constraints of a request with their names resolved, or raise `MeshError`."""
        context = self._context
        if request.only_in_region and not request.over:
            raise InputError("bad-service", "--only-in-region needs a place: add --region PLACE")
        if request.sunlit and context.plan_source is None:
            message = "--sunlit needs orbits; omit it, or start the daemon with --constellation"
            raise InputError("bad-service", message)
        if request.kind == "chat" and request.spread:
            raise InputError("bad-service", "a language model has one replica; omit --spread")
        if request.kind == "chat" and request.accelerator not in (ANY_ACCELERATOR, CPU):
            raise InputError("bad-service", "a language model runs on the CPU; omit --accelerator")
        named = tuple(map(context.names.find, request.on))
        placement = PlacementSpec(
            labels=tuple(request.labels),
            operator=in_base58(request.operator),
            nodes=named if request.over else (),
            spread=request.spread,
            sunlit=request.sunlit,
        )
        placement = resolve_operator(context, placement, named)
        return ModelConstraints(placement, request.accelerator, request.only_in_region)

    def _check_hosts(self, request: ServeRequest) -> None:
        """Raise "no-candidates" if the constraints rule out every node that could host a replica.

        In a lattice, a node that meets them may still be found over a far place.
        """
        context = self._context
        reader = self.groups.coverage_reader
        constraints = self._constraints(request)
        if constraints == ModelConstraints() or (context.node.roll_calls and not request.on):
            return
        rules = reader.rules(constraints, ())
        hosts = reader.hosts([context.names.find(node) for node in request.on])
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
        for controller in self.kept.values():
            if controller.deployment.spec.id == state.term.model and state.placement is not None:
                controller.inherit(state.placement, self._context.clock.now())
        self._advance_groups(replies)
        self._wakeup.set()

    def on_directory(self, node: NodeId, directory: Directory) -> None:
        """Resolve the conflict if another node's model has the name of one of this node's."""
        if directory.spec is not None and self._conflicts.on_rival(node, directory.spec):
            self._advance_groups([])

    def on_state(self, node: NodeId, state: ReplicaState) -> None:
        """Pass a replica's state report to the controller of its model."""
        for controller in self.kept.values():
            if controller.deployment.spec.id == state.model:
                was_loaded = controller.is_loaded(node, state.stage)
                controller.on_state(node, state, self._context.clock.now())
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
            self._send(controller.on_locate(node, locate.usage, self._context.clock.now()))
        elif not locate.is_probe and all(g.deployment.spec.name != locate.name for g in groups):
            if (tombstone := self.groups.tombstones.latest_named(locate.name)) is not None:
                self.has_ended(tombstone.term.model, node)
            message = explanation_of(tombstone.reason if tombstone else "")
            self._send([(node, Directory(locate.name, None, message=message))])

    def _send(self, outgoing: Outgoing) -> None:
        for node, message in outgoing:
            self._messenger.send(node, message)

    def _start_controller(self, group: ControllerGroup) -> None:
        context = self._context
        name = group.deployment.spec.name
        self.kept[name] = controller = ModelController(
            context.me, group.deployment, self.groups.coverage_reader, context.node.cluster.pace
        )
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

    def _spec(self, request: ServeRequest) -> ModelSpec:
        kind = "chat" if request.kind == "chat" else "onnx"
        fields = [request.name, kind, request.parts, request.memory_mb << 20]
        fields += [request.quota_hz, request.vocabulary, request.context]
        model = new_model_id(self._context.clock.now(), self._context.laboratory.random_id())
        try:
            spec = msgspec.convert([model, *fields], ModelSpec)
        except msgspec.ValidationError as error:
            raise InputError("bad-service", f"the model cannot be served: {error}") from None
        is_whole = len(spec.parts) == 1 and spec.public_kind == request.kind
        if not (is_whole if spec.kind == "onnx" else spec.vocabulary and spec.context):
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
                message = f"--region {text} needs a daemon with a constellation; omit --region"
                raise InputError(
                    "bad-service", message + ", or start the daemon with --constellation"
                )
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


def describe_controller(context: DaemonContext, controller: ModelController) -> ServedModel:
    """Build the status report of a served model, with its replicas, clients and handovers."""
    deployment = controller.deployment
    name_of = context.names.name_of
    failure = None if controller.failure is None else controller.failure[1]
    clients = [
        ClientRow(
            node=node,
            node_name=name_of(node),
            answers=client.usage.answers,
            served_by=client.usage.node and name_of(client.usage.node),
            hand_overs=client.usage.handovers,
            gap_ms_max=client.usage.gap_ns / MILLISECOND,
        )
        for node, client in controller.clients.items()
    ]
    changes = [
        HandOverRow(
            format_time(at), name_of(NodeId(place)), stage, a and name_of(a), name_of(b), why
        )
        for at, place, stage, a, b, why in controller.handovers
    ]
    return ServedModel(
        name=deployment.spec.name,
        kind=deployment.spec.public_kind,
        keeper=name_of(context.me),
        status="ready" if controller.is_ready else "failed" if failure else "loading",
        over=[place.name for place in deployment.places] or ["everywhere"] * (not deployment.nodes),
        stages=len(deployment.spec.parts),
        begun_at=format_time(deployment.begun_at),
        code=failure.code if failure else "",
        message=controller.diagnosis() or (failure.message if failure else ""),
        replicas=_replica_rows(context, controller),
        clients=clients,
        hand_over_count=controller.handover_count,
        hand_overs=changes,
    )


def _replica_rows(context: DaemonContext, controller: ModelController) -> list[ReplicaRow]:
    name_of = context.names.name_of
    rows = []
    holders = {
        (assignment.holder, assignment.stage): assignment for assignment in controller.assignments
    }
    successors = {
        (assignment.successor, assignment.stage): assignment
        for assignment in controller.assignments
    }
    for key, replica in controller.replicas.items():
        assignment = holders.get(key) or successors.get(key)
        switch_at = None if assignment is None or key in holders else assignment.switch_at
        role: Literal["serving", "successor", "spare", "leaving"] = "leaving"
        if assignment is not None:
            role = "serving" if key in holders else "spare" if switch_at is None else "successor"
        row = ReplicaRow(
            node=key[0],
            node_name=name_of(key[0]),
            stage=key[1],
            role=role,
            state=replica.last.state,
            place=name_of(NodeId(assignment.place)) if assignment else "",
            switch_at=None if switch_at is None else format_time(switch_at),
            busy=round(replica.last.busy, 3),
            batches=replica.last.batches,
        )
        rows.append(row)
    return sorted(rows, key=lambda row: (row.stage, row.role != "serving", row.role == "leaving"))
