"""Updates of a served model, as a blue-green deployment with a make-before-break handover.

Each version has its own id, replicas and `ModelController`. The new version loads
beside the one that answers, and clients hear of it only when it is ready. If it cannot be loaded,
it is rolled back. Only the model's origin orders versions, and the controller decides their fate.

If no node has room on its GPUs for the new version, the older ones cede one node to it. Requests
then go to the other replicas, or wait.
"""

from collections import Counter
from collections.abc import Callable, Iterator

from msgspec import UNSET
from msgspec.structs import replace

from meshd.apps.serving.logic.controller import CLIENT_NS, LINGER_NS, ModelController, Outgoing
from meshd.apps.serving.logic.deployment import Deployment
from meshd.apps.serving.logic.replica_gpus import GPUS_TAKEN
from meshd.apps.serving.logic.restarts import MODEL_FAULTS
from meshd.base.waits import Pace
from meshd.scheduler.placement.succession import Place
from meshd.scheduler.residents import changes as programs
from protocols.cid import cid_of
from protocols.serve import Locate, ReplicaState
from protocols.types import Instant, NodeId

CRASHES_MAX = 3
"""Number of crashes, or failures on a ceded node, after which a new version is rolled back."""

CEDE_AFTER = 2
"""Number of times that a new version finds a node's GPUs taken before the older ones cede them.

The controller comes back to a node only after it has tried the others.
"""

RETIRED_MAX = 4
"""Maximum number of replaced versions that stay loaded for the requests that began on them."""

_NAMED_ONLY = ("model files", "outlines")
"""The settings whose values are hashes, which mean nothing to a reader."""

_OF_PROGRAM = ("model files", "memory", "accelerator", "GPUs", "GPU memory")
"""The settings that a server has in its program, whose changes are worded as a resident one's."""


class VersionHandover:
    """Runs the versions of one model that take no new requests: the next and the former ones.

    Args:
        create: Returns a new controller for a version.
    """

    def __init__(self, create: Callable[[Deployment], ModelController], pace: Pace) -> None:
        self.trial: ModelController | None = None
        """The controller of the version that is being loaded."""
        self.retired: list[ModelController] = []
        """The controllers of the replaced versions that clients may still use, oldest first."""
        self._create = create
        self._pace = pace
        self._crashes = 0
        self._refusals: Counter[NodeId] = Counter()
        """The number of times that `trial` has found the GPUs of each node taken."""
        self._ceded: NodeId | None = None
        """The node that the older versions have left to `trial`."""
        self._switched_at: Instant = 0
        """Time at which a version was last added to `retired`."""

    @property
    def controllers(self) -> list[ModelController]:
        return [*self.retired, *filter(None, [self.trial])]

    def on_state(self, node: NodeId, state: ReplicaState, now: Instant) -> None:
        """Pass a replica's report to the controller of its version, if that is one of these."""
        for controller in self.controllers:
            if controller.deployment.version_id == state.model:
                controller.on_state(node, state, now)
                if controller is self.trial and state.code:
                    self._refusals[node] += state.code == GPUS_TAKEN
                    self._crashes += state.code == "crashed" or node == self._ceded

    def on_locate(self, node: NodeId, locate: Locate, now: Instant) -> Outgoing:
        """Keep a replaced version for a client, and return its directory if it is still loaded."""
        return [
            (node, replace(directory, is_retired=True))
            for controller in self.retired
            if controller.deployment.version_id == locate.version
            for _, directory in controller.on_locate(node, locate.usage, now)
        ]

    def follow(
        self, running: ModelController, deployment: Deployment, now: Instant
    ) -> ModelController:
        """Return the controller that answers clients, after a peer has sent its deployment.

        It is a new one if another node has switched to a later version meanwhile.
        """
        if running.deployment.version_id == deployment.version_id:
            running.deployment = deployment
            return running
        if self.trial is not None and self.trial.deployment.version_id == deployment.version_id:
            self.trial = None  # Its replicas pass to the new controller, or their leases run out.
        return self._switch(running, self._create(deployment), now)

    def _switch(
        self, running: ModelController, successor: ModelController, now: Instant
    ) -> ModelController:
        successor.succeed(running)
        running.is_frozen = bool(running.deployment.server)  # Its open answers cannot move.
        if running.replicas:
            self.retired.append(running)
            self._switched_at = now
        return successor

    def advance(
        self, running: ModelController, deployment: Deployment, now: Instant
    ) -> tuple[ModelController, Deployment, Outgoing]:
        """Load the version that a deployment wants, and switch to it or roll it back.

        Returns:
            The controller that answers clients from now on, the deployment with the outcome of its
                update if there is one, and the messages to send.
        """
        wanted = deployment.wanted
        # An order from across a gap may bring a replaced version back, with its replicas.
        current = running.deployment.version_id, wanted.version_id
        self.retired = [each for each in self.retired if each.deployment.version_id not in current]
        outgoing = self._advance_retired(now)
        if self.trial is not None and self.trial.deployment.version_id != wanted.version_id:
            outgoing += self.trial.unloads()
            self.trial = None
        if self.trial is None:
            running.ceded = self._ceded = None
            self._refusals.clear()
        if running.deployment.version_id == wanted.version_id:
            running.deployment = wanted
            return running, wanted, outgoing
        if self.trial is None:
            self.trial = self._create(wanted)
            self.trial.start_like(running)
            self._crashes = 0
        trial = self.trial
        trial.term = running.term
        trial.clients = dict(running.clients)  # Without fixed places, replicas follow the clients.
        self._cede(running, trial, now)
        outgoing += trial.advance(now, is_announced=False)[0]
        fault = trial.failure[1] if trial.failure else None
        if fault and (fault.code in MODEL_FAULTS or self._crashes >= CRASHES_MAX):
            return running, replace(deployment, failure=(fault.code, fault.message)), outgoing
        if not trial.is_complete:
            return running, deployment, outgoing
        self.trial = None
        return self._switch(running, trial, now), wanted, outgoing

    def _cede(self, running: ModelController, trial: ModelController, now: Instant) -> None:
        """Have the older versions leave one node, if their GPUs keep the new one from loading."""
        if self._ceded is not None or trial.is_ready:
            return
        older = running, *self.retired
        for node, count in sorted(self._refusals.items()):
            if count >= CEDE_AFTER and any((node, 0) in each.replicas for each in older):
                self._ceded = node
                for each in older:
                    each.ceded = node
                trial.readmit(node, now)
                return

    def _advance_retired(self, now: Instant) -> Outgoing:
        """Keep the former versions that clients still ask for, and unload the others."""
        outgoing: Outgoing = []
        used = [each for each in self.retired if self._is_used(each, now)][-RETIRED_MAX:]
        for each in self.retired:
            outgoing += each.advance(now, is_announced=False)[0] if each in used else each.unloads()
        self.retired = used
        return outgoing

    def _is_used(self, retired: ModelController, now: Instant) -> bool:
        """Return whether a client, known or not, may still need a replaced version.

        A server with GPUs waits only briefly for such clients, because other work may need the
        GPUs. That cuts no answer, since an unloaded server finishes its open requests.
        """
        deployment = retired.deployment
        if deployment.server and deployment.requirements.gpu_demand.gpus:
            times = self._switched_at, *(client.heard_at for client in retired.clients.values())
            return now < max(times) + self._pace.stretch(LINGER_NS)
        return bool(retired.clients) or now < self._switched_at + self._pace.stretch(CLIENT_NS)


def with_update(deployment: Deployment, new: Deployment) -> Deployment:
    """Return a deployment in which `new` is the version last ordered, and replaces any other.

    A version with the same files and settings as the one that answers takes over its replicas.
    """
    last = deployment.ordered.identity
    is_loaded = (
        _settings(new, str) == _settings(deployment, str) and new.server == deployment.server
    )
    version = replace(
        new.identity,
        number=last.number + 1,
        id=(deployment if is_loaded else new).version_id,
        ordered_at=max(new.begun_at, last.ordered_at + 1),
    )
    spec = replace(new.spec, id=deployment.spec.id)
    places = (deployment if is_loaded else new).places
    update = replace(new, spec=spec, begun_at=deployment.begun_at, places=places, version=version)
    return replace(deployment, update=update, failure=UNSET)


def describe_changes(
    old: Deployment | None, new: Deployment, name_of: Callable[[NodeId], str]
) -> list[str]:
    """Return a phrase for each difference between two versions, or for all of a first one."""

    def words(version: Deployment) -> dict[str, str]:
        names = {"program": version.identity.program, "project": version.identity.project}
        return {key: text for key, text in (names | _settings(version, name_of)).items() if text}

    changes = []
    if new.server:
        changes += programs.describe_changes(
            old.server.job if old and old.server else None, new.server.job
        )
    changes += _phrases(words(old) if old else {}, words(new))
    is_same = old is None or _settings(old, str) == _settings(new, str)
    return changes if changes or is_same else ["nodes changed to others with the same names"]


def _phrases(old: dict[str, str], new: dict[str, str]) -> Iterator[str]:
    for name in {**old, **new}:
        if name not in new:
            yield f"{name} removed"
        elif name not in old:
            yield f"{name} added" if name in _NAMED_ONLY else f"{name} set to {new[name]}"
        elif old[name] != new[name]:
            values = "" if name in _NAMED_ONLY else f" from {old[name]} to {new[name]}"
            yield f"{name} changed{values}"


def _settings(version: Deployment, name_of: Callable[[NodeId], str]) -> dict[str, str]:
    """Return all that decides how a version is served, except for a server's program, in words.

    A setting that is not used is "".
    """
    spec = version.spec
    constraints = version.requirements
    placement = constraints.placement
    areas = [place.region.area for place in version.places if place.region and place.region.area]
    settings = {
        "model files": program_hash(version),
        "stages": str(len(spec.parts)) if spec.kind == "chat" else "",
        "context": str(spec.context or ""),
        "memory": f"{spec.memory_bytes >> 20} MiB",
        "quota": f"{spec.quota:.15g} per second" if spec.quota else "",
        "regions": "; ".join(map(_place_text, version.places)),
        "outlines": repr(areas) if areas else "",
        "nodes": ", ".join(map(name_of, version.nodes or placement.nodes)),
        "replicas": str(version.replicas),
        "maximum replicas": str(version.replicas_max),
        "labels": ", ".join(sorted(placement.labels)),
        "operator": placement.operator,
        "accelerator": constraints.accelerator,
        "GPUs": str(constraints.gpus or ""),
        "GPU memory": f"{constraints.gpu_memory_mb} MiB" if constraints.gpu_memory_mb else "",
        "spread": placement.spread,
        "sunlit": "yes" * placement.sunlit,
        "only in region": "yes" * constraints.only_in_region,
    }
    if not version.server:
        return settings
    server = version.server.settings
    return (
        settings
        | dict.fromkeys(_OF_PROGRAM, "")
        | {
            "HTTP port": str(server.http_port or ""),
            "health path": server.health,
            "start timeout": f"{server.start_timeout_s:.15g} s",
            "concurrency": str(server.concurrency),
            "repetition of requests": "on" if server.repeat else "off",
        }
    )


def _place_text(place: Place) -> str:
    region = place.region
    text = place.name
    if region and place.has_radius:
        text += f" within {region.radius_km:.15g} km"
    if region and region.speed_km_h:
        text += f" at {region.speed_km_h:.15g} km/h, heading {region.heading_deg:.15g}"
    return text


def program_hash(version: Deployment) -> str:
    """Return the hash of a server's program, or the CID of a model's only file or of their list."""
    if version.server:
        return programs.program_hash(version.server.job)
    blobs = version.blobs
    return blobs[0] if len(blobs) == 1 else cid_of(" ".join(blobs).encode())
