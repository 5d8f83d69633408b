"""Planted bugs in the making and offering of packs."""

from dataclasses import replace

from meshd.core.base_index import BaseIndex
from meshd.network.blobs.packs.requester import PackRequester
from meshd.network.blobs.pins import PinSet
from meshd.scheduler.jobs.ownership import Ownership
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import PACKS


@mutant("the bases of all tenants are offered", BaseIndex, "find", among=PACKS)
def bases_of_any_tenant(original):
    def find(self, request):
        tenants = [tenant for tenant, _ in self._records] or [request.tenant]
        return original(self, replace(request, tenant=tenants[-1]))

    return find


@mutant("all users of an operator are one tenant", Ownership, "tenant_of", among=PACKS)
def users_share_bases(original):
    return lambda self, party, *nodes: original(self, None, *nodes)


@mutant("a used pack is forgotten, but stays on the disk", PinSet, "discard", among=PACKS)
def pack_never_released(original):
    return lambda self, cid: original(self, cid)[:0]


@mutant("a pack that fails is waited for without end", PackRequester, "fall_back", among=PACKS)
def no_fallback_from_a_pack(original):
    return lambda self, fetch, now: []
