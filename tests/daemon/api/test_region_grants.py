"""A capability that is limited to regions allows only jobs that are confined to one of them."""

import biscuit_auth
import msgspec
import pytest
from msgspec.structs import replace

from meshd.cli.tokens import GRANT_REGIONS_MAX, _granted_regions
from meshd.daemon.api import auth
from meshd.daemon.api.auth import AccessRequest, Capability, CapabilityBounds, attenuate, grant
from meshd.orbits.sky.regions import find_region
from meshd.scheduler.jobs.ledger import _requested_region
from protocols.client import Permit
from protocols.errors import InputError, MeshError
from protocols.jobspec import AreaSpec, PlacementSpec, RegionSpec
from tests.daemon.api.capability_checks import ACME, CLIENT, SEED, T0, code

EUROPE = find_region("europe")
LONDON = find_region("London")
DISGUISED = replace(EUROPE, area=AreaSpec("europe", find_region("asia").area.outline))
"""Asia under the name and the centre of Europe."""


def limited_to(*places: str, radius_km: float | None = None) -> CapabilityBounds:
    return CapabilityBounds(regions=_granted_regions(list(places), radius_km))


def submitting(region: RegionSpec | None, sunlit: bool = False) -> AccessRequest:
    return AccessRequest("submit", CLIENT, "onnx", PlacementSpec(region=region, sunlit=sunlit))


@pytest.mark.parametrize(
    ("region", "is_allowed", "entered_as"),
    [
        (EUROPE, True, "europe"),
        (LONDON, True, "London"),
        (replace(EUROPE, radius_km=0.0), True, "europe within 0 km"),
        (None, False, ""),
        (find_region("sunlit"), False, "sunlit"),
        (DISGUISED, False, "europe (own outline)"),
        (replace(EUROPE, radius_km=1_001.0), False, "europe within 1001 km"),
        (replace(LONDON, area=DISGUISED.area), False, "europe (own outline)"),
        (replace(LONDON, speed_km_h=900.0), False, "(moving)"),
        (replace(LONDON, sky=True), False, "(in the sky)"),
        (RegionSpec(10.0, 20.0), False, "10,20"),
    ],
)
def test_the_shape_of_a_region_counts_and_not_its_name(region, is_allowed, entered_as) -> None:
    request = submitting(region)
    token = grant(SEED, limited_to("Europe", "london"))
    assert code(token, request) == ("ok" if is_allowed else "capability-refused")
    assert _requested_region(request.placement).endswith(entered_as)


def test_sunlight_is_a_region_in_either_form() -> None:
    token = grant(SEED, limited_to("sunlit", "London", radius_km=5.0))
    assert code(token, submitting(None, sunlit=True)) == "ok"
    assert code(token, submitting(find_region("sunlit"))) == "ok"
    with pytest.raises(MeshError, match=r"london.*must ask for one of these regions"):
        Capability.read(token, (ACME,)).check(submitting(LONDON), 1, T0)


def test_a_holder_can_remove_regions_but_not_add_any() -> None:
    token = grant(SEED, limited_to("europe", "London"))
    narrowed = attenuate(token, ACME, limited_to("London", "asia"))
    codes = [code(narrowed, submitting(each)) for each in (LONDON, EUROPE, find_region("asia"))]
    assert codes == ["ok", "capability-refused", "capability-refused"]
    claim = biscuit_auth.BlockBuilder('region("", 0); operation("put");')
    forged = biscuit_auth.Biscuit.from_base64(token, auth._public(ACME)).append(claim)
    assert code(forged.to_base64(), submitting(None)) == "capability-refused"


def test_only_requests_that_start_work_need_the_region() -> None:
    token = grant(SEED, limited_to("europe"), ("put", "manage"))
    assert code(token, AccessRequest("put", CLIENT)) == "ok"
    assert code(token, AccessRequest("manage", CLIENT)) == "ok"
    assert code(token, AccessRequest("manage", CLIENT, "wasm")) == "capability-refused"


@pytest.mark.parametrize("operation", ["submit", "put"])
def test_release_0_2_0_refuses_the_capability(operation: str) -> None:
    """The facts and the policy are those with which that release evaluates a token."""

    def authorize(bounds: CapabilityBounds) -> None:
        token = Capability.read(grant(SEED, bounds), (ACME,))._token
        builder = biscuit_auth.AuthorizerBuilder(
            f'operation("{operation}"); client("c"); kind("onnx"); shards(1);'
            "time(2026-01-01T12:00:00Z); allow if operation($o), right($o);"
        )
        limits = builder.limits()
        limits.max_time *= 1_000
        builder.set_limits(limits)
        builder.build(token).authorize()

    authorize(CapabilityBounds())
    with pytest.raises(biscuit_auth.AuthorizationError, match="checks_regions"):
        authorize(limited_to("europe"))


def test_the_largest_grant_fits_in_a_request() -> None:
    places = [f"{'n' * 40}={number},{number}" for number in range(GRANT_REGIONS_MAX)]
    token = grant(SEED, limited_to(*places))
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(Permit(token)), type=Permit).token == token
    with pytest.raises(InputError, match="at most 16 regions"):
        limited_to(*places, "europe")
