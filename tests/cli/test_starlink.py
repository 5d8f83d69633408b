"""`meshd starlink terminals` against a server on loopback that behaves like the Starlink API."""

import json
from urllib.parse import parse_qsl

import pytest
from click.testing import CliRunner
from openapi_schema_validator import OAS30ReadValidator

from meshd.cli import build_app
from meshd.host.adapters.sky_files import load_stations
from meshd.host.adapters.starlink_api import API_ATTEMPTS_MAX, StarlinkAccount, Terminal
from meshd.orbits.sky import sky_from_preset
from protocols.errors import MeshError
from tests import outside_data
from tests.cli.starlink_server import SECRET, starlink_server

DESCRIPTION = "data/starlink/public-api-v2.openapi.json"


@pytest.fixture
def server():
    with starlink_server() as server:
        yield server


def terminals(server, *words, secret=SECRET):
    command = ["starlink", "terminals", "--url", server.url, "--client-id", "id", *words]
    environment = {"STARLINK_CLIENT_SECRET": secret}
    return CliRunner().invoke(
        build_app("starlink"), command, env=environment, catch_exceptions=False
    )


def test_every_placed_terminal_becomes_a_station_across_pages_tokens_and_a_rate_limit(
    server, tmp_path
):
    server.refusals.append((429, None, [("Retry-After", "0")]))
    result = terminals(server, "-o", str(tmp_path / "stations.csv"), "--json")
    stations = sky_from_preset("iridium", load_stations(["stations.csv"], tmp_path)).stations
    places = [(station.latitude_deg, station.longitude_deg) for station in stations]
    assert places == [(-n / 8, n / 4 + 1) for n in range(228)]
    assert [station.name for station in stations[:8]] == [
        *("ut-0 =1+1", "ut-1 Total", "Mine, shaft 2", "ut-3 Pier", "ut-4 pier", "ut-5 /var"),
        *("東京", "L7"),
    ]
    left_out = json.loads(result.stdout)["left_out"]
    assert [each["terminal_id"] for each in left_out] == ["ut-228", "ut-229"]
    assert "left out 1 terminal without a service line, such as ut-229" in result.stderr
    assert server.tokens == 3


@outside_data.needs(DESCRIPTION)
def test_the_requests_and_the_servers_responses_follow_the_description_of_spacex(server):
    description = json.loads(outside_data.path(DESCRIPTION).read_text())
    terminals(server)
    assert len(server.exchanges) == 9
    for url, body in server.exchanges:
        operation = description["paths"][url.path.removeprefix("/api")]["get"]
        assert set(dict(parse_qsl(url.query))) <= {each["name"] for each in operation["parameters"]}
        schema = operation["responses"]["200"]["content"]["application/json"]["schema"]
        OAS30ReadValidator(schema | {"components": description["components"]}).validate(body)


def test_the_client_waits_as_long_as_it_is_asked_and_otherwise_backs_off(server):
    server.refusals += [(429, None, [("Retry-After", "37")]), (429,), (503,)]
    waits = []
    client = StarlinkAccount(server.url, "id", SECRET, lambda line: None, waits.append)
    assert len(client.list_all("user-terminals", Terminal)) == 230
    assert waits == [37, 4, 8]


@pytest.mark.parametrize(
    ("refusals", "cause"),
    [
        ([(403,)], "may not list user-terminals"),
        ([(422, {"errors": [{"errorMessage": "no_account"}]})], "status 422, no_account"),
        ([(200, {"isValid": False, "errors": [{"errorMessage": "later"}]})], "later"),
        ([(200, ["a", "list"])], "cannot be read"),
        ([(302, None, [("Location", "/elsewhere")])], "status 302"),
        ([(429, None, [("Retry-After", "3600")])], "pause of 3600 s"),
        ([(429, None, [("Retry-After", "0")])] * API_ATTEMPTS_MAX, "status 429"),
    ],
)
def test_a_refusal_is_reported_with_its_cause(server, refusals, cause):
    server.refusals += refusals
    with pytest.raises(MeshError, match=cause):
        terminals(server)


def test_a_wrong_secret_is_named_as_the_cause_but_not_shown(server):
    with pytest.raises(MeshError, match="invalid_client") as raised:
        terminals(server, secret="hunter2")
    assert "hunter2" not in raised.value.message


def test_a_terminal_that_paging_skips_is_not_lost_in_silence(server, tmp_path):
    server.after_page = lambda records: records.insert(0, records.pop())
    with pytest.raises(MeshError, match="228 user-terminals of 230"):
        terminals(server, "-o", str(tmp_path / "stations.csv"))
    assert not (tmp_path / "stations.csv").exists()
