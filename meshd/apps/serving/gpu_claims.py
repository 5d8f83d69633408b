"""Claim GPUs from the node for the replicas that it hosts, and end a replica that loses them."""

from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import count

import trio

from meshd.apps.serving.logic.replica_gpus import GPUS_TAKEN
from meshd.core import GpusClaimed, GpusReleased, GrantGpus
from meshd.core.gpus import GPU_MEMORY_LIMIT, GPU_SHORTAGE, GpuGrant
from meshd.daemon.driver import Driver
from protocols.errors import MeshError
from protocols.gpus import GpuDemand


@dataclass(slots=True)
class _Claim:
    """A claim that has been posted to the node, with the replicas that use it."""

    users: set[trio.CancelScope] = field(default_factory=set)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    """The claim lasts until this is cancelled."""
    granted: trio.Event = field(default_factory=trio.Event)
    grant: GpuGrant | None = None
    reason: str = ""
    """Why the node has refused or withdrawn the GPUs."""


class GpuClaims:
    """The claims of one node's replicas. Each lasts until the last of its replicas has ended."""

    def __init__(self, driver: Driver, nursery: trio.Nursery) -> None:
        self._driver = driver
        self._nursery = nursery
        self._claims: dict[Hashable, _Claim] = {}
        self._numbers = count(1)

    @asynccontextmanager
    async def holding(
        self, key: Hashable, demand: GpuDemand, operator: str
    ) -> AsyncIterator[GpuGrant]:
        """Wait for GPUs, and yield them. An operator's blocks with one key share the same GPUs.

        Raises:
            MeshError: "gpus-taken" if the node refuses the claim, or if the block runs out of GPU
                memory beside another. "gpu-shortage" if the node withdraws a GPU during the block.
        """
        key = key, operator
        if (claim := self._claims.get(key)) is None:
            claim = self._claims[key] = _Claim()
            request = GpusClaimed(f"replica-{next(self._numbers)}", demand, operator)
            self._nursery.start_soon(self._keep, key, claim, request)
        user = trio.CancelScope()
        claim.users.add(user)
        try:
            with user:
                await claim.granted.wait()
                assert claim.grant is not None
                yield claim.grant
        except MeshError as error:
            is_crowded = error.code == GPU_MEMORY_LIMIT and len(claim.users) > 1
            raise MeshError(GPUS_TAKEN, error.message) if is_crowded else error from None
        finally:
            claim.users.remove(user)
            if not claim.users:
                self._forget(key, claim)
                claim.scope.cancel()
        if user.cancelled_caught:
            raise MeshError(GPU_SHORTAGE if claim.grant else GPUS_TAKEN, claim.reason)

    async def _keep(self, key: Hashable, claim: _Claim, request: GpusClaimed) -> None:
        """Post a claim, pass the node's answers to its users, and release it after the last one."""

        def on_answer(answer: GrantGpus) -> None:
            if answer.grant is not None:
                claim.grant = answer.grant
                claim.granted.set()
                return
            claim.reason = answer.reason
            self._forget(key, claim)
            for user in claim.users:
                user.cancel()

        self._driver.on_grant[request.claim] = on_answer
        self._driver.post(request)
        try:
            with claim.scope:
                await trio.sleep_forever()
        finally:
            del self._driver.on_grant[request.claim]
            self._driver.post(GpusReleased(request.claim))

    def _forget(self, key: Hashable, claim: _Claim) -> None:
        """Make the next replica with a claim's key post a new claim."""
        if self._claims.get(key) is claim:
            del self._claims[key]
