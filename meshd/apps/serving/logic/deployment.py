"""The desired state of a served model, which its controller and standbys store."""

import msgspec
from msgspec.structs import replace

from meshd.apps.serving.logic.host_rules import ModelConstraints
from meshd.scheduler.placement.succession import Place
from protocols.bounds import Code, Count, Nanoseconds, Text
from protocols.serve import ModelSpec
from protocols.servers import ServerSpec
from protocols.stream import Number
from protocols.types import Cid, Instant, NodeId


class ModelVersion(msgspec.Struct, frozen=True):
    """The facts that tell one version of a served model from the others."""

    program: Text = ""
    """The file, folder or Hugging Face name that the user gave, or "" if it is not known."""
    project: Text = ""
    """The name of the project that the version was ordered from, or "" if there is none."""
    number: Count = 1
    id: Number | None = None
    """The id under which replicas and clients know the version, or None if it is the model's."""
    ordered_at: Nanoseconds = 0
    """Mission time of the update, or 0 for the first version. It rises with every update."""


class Deployment(msgspec.Struct, frozen=True):
    """The desired state of a served model: which model to serve, where, and with how many replicas.

    If both `places` and `nodes` are empty, the model is served near each of its clients.
    """

    spec: ModelSpec
    begun_at: Instant
    """Mission time at which the model was first served."""
    places: tuple[Place, ...] = ()
    """The places over which replicas are kept (`--region`)."""
    nodes: tuple[NodeId, ...] = ()
    """The only nodes that may host replicas, in order of preference (`--on`)."""
    replicas: int = 1
    """Minimum number of replicas for each place."""
    replicas_max: int = 1
    """Maximum number of replicas for each place, which autoscaling may reach under load."""
    avoids_old_nodes: bool = False
    """Has no effect, and only keeps its place in stored deployments."""
    origin_certificate: tuple[NodeId, int] | None = None
    """The operator and serial number of the origin's latest known certificate, if it has one."""
    constraints: ModelConstraints | msgspec.UnsetType = msgspec.UNSET
    """The placement constraints, which are stored and sent only if there are any."""
    version: ModelVersion | msgspec.UnsetType = msgspec.UNSET
    """The version's identity, which is stored and sent only if it is not the default one."""
    update: Deployment | msgspec.UnsetType = msgspec.UNSET
    """The version last ordered, if it has not replaced this one."""
    failure: tuple[Code, Text] | msgspec.UnsetType = msgspec.UNSET
    """The code and message with which `update` failed to load, if it was rolled back."""
    server: ServerSpec | msgspec.UnsetType = msgspec.UNSET
    """The program of a model of the kind "server", with the values of its secrets."""

    @property
    def blobs(self) -> list[Cid]:
        """The CIDs of the files of this version."""
        return self.server.job.cids if self.server else self.spec.blobs

    @property
    def identity(self) -> ModelVersion:
        return self.version or ModelVersion()

    @property
    def requirements(self) -> ModelConstraints:
        """The placement constraints, which are the default ones if none are stored."""
        return self.constraints or ModelConstraints()

    @property
    def version_id(self) -> int:
        """The `ModelSpec.id` that replicas and clients get. That of `spec` is the model's."""
        own = self.identity.id
        return self.spec.id if own is None else own

    @property
    def is_updating(self) -> bool:
        """Whether the version last ordered has neither taken over nor been rolled back."""
        return bool(self.update) and not self.failure

    @property
    def ordered(self) -> Deployment:
        """The version last ordered, whatever has become of it."""
        if not self.update:
            return self
        return replace(self.update, origin_certificate=self.origin_certificate)

    @property
    def wanted(self) -> Deployment:
        """The version that should answer: the one last ordered, unless it was rolled back."""
        return self.ordered if self.is_updating else self

    @property
    def needs_v12(self) -> bool:
        """Whether a node without the feature `V12` would misread one of the versions."""
        versions = self, self.ordered
        return bool(self.server) or any(each.requirements.has_gpu_keys for each in versions)

    @property
    def precedence(self) -> tuple[Instant, bool, bool, Instant]:
        """The key by which the later of two deployments of one model wins (last writer wins).

        If the sides of a partition disagree about one update, the side that has loaded it wins.
        """
        last_at = self.ordered.identity.ordered_at
        return last_at, not self.update, bool(self.failure), self.identity.ordered_at

    def merged(self, other: Deployment) -> Deployment:
        """Return the later order of two deployments, on the later version that has taken over."""
        later = max(self, other, key=lambda each: each.precedence)
        base = max(later, self, other, key=lambda each: each.identity.ordered_at)
        return replace(base, update=later.update, failure=later.failure)
