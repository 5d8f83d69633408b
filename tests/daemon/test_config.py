"""Flags override MESHD_* variables, config.toml and defaults, and invalid values are reported."""

from pathlib import Path

import pytest

from meshd.base.units import parse_duration
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.host.adapters.home_folder import home_folder
from meshd.host.config import Config, load_config
from protocols.errors import InputError


def test_the_order_of_sources(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text('name = "file"\nslots = 3\nspeed = 2.0\n')
    environ = {"MESHD_NAME": "environment", "MESHD_SLOTS": "5", "MESHD_STATIONS": "London,Sydney"}
    config = load_config(tmp_path, {"name": "flag", "slots": None}, environ)
    assert (config.name, config.slots, config.speed) == ("flag", 5, 2.0)
    assert config.stations == ("London", "Sydney")
    assert load_config(tmp_path / "none", {}, {}) == Config()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("slotz = 1", "slots"),
        ("slots = -1", ">= 0"),
        ("slots = ", "config.toml"),
        ("speed = 0.0", "> 0"),
        ('accept_jobs = "maybe"', "accept_jobs"),
        (
            'pass_tolerance = "301s"',
            "config.toml, line 1: pass_tolerance must be .* 0s to 5m.* not '301s'",
        ),
        ('pass_tolerance = "-1s"', "pass_tolerance must be a duration"),
        ("pass_tolerance = 90", "pass_tolerance"),
        ("transfer_memory_mb = 63", "transfer_memory_mb.*64"),
        ('transfer_memory_mb = "65G"', "transfer_memory_mb.*65,?536"),
    ],
)
def test_a_bad_key_is_named(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "config.toml").write_text(text)
    with pytest.raises(InputError, match=message) as refused:
        load_config(tmp_path, {}, {})
    assert refused.value.code == "bad-config"


@pytest.mark.parametrize(
    "flags",
    [
        {"constellation": "iridium", "catalog": "x.tle"},
        {"satellite": "iridium-1-1", "city": "London", "constellation": "iridium"},
        {"city": "London"},
    ],
)
def test_contradictions_are_refused(tmp_path: Path, flags: dict[str, str]) -> None:
    with pytest.raises(InputError) as refused:
        load_config(tmp_path, flags, {})
    assert refused.value.code == "bad-config"


def test_the_pass_tolerance_is_the_stated_one_unless_it_is_set(tmp_path: Path) -> None:
    assert parse_duration(Config().pass_tolerance) == PASS_TOLERANCE_NS
    assert load_config(tmp_path, {"pass_tolerance": "5m"}, {}).pass_tolerance == "5m"
    assert load_config(tmp_path, {}, {"MESHD_PASS_TOLERANCE": "0s"}).pass_tolerance == "0s"


def test_remote_jobs_are_accepted_only_on_loopback_by_default() -> None:
    assert Config().accepts_remote_jobs
    public = ("/ip4/192.0.2.7/tcp/4001",)
    assert not Config(listen=public).accepts_remote_jobs
    assert Config(listen=public, accept_jobs="yes").accepts_remote_jobs
    assert not Config(accept_jobs="no").accepts_remote_jobs


def test_the_home_follows_the_flag_then_the_environment(tmp_path: Path) -> None:
    assert home_folder(tmp_path, {"MESHD_HOME": "/elsewhere"}) == tmp_path
    assert home_folder(None, {"MESHD_HOME": str(tmp_path)}) == tmp_path
    assert home_folder(None, {"XDG_DATA_HOME": str(tmp_path)}) == tmp_path / "meshd"


def test_an_address_that_cannot_be_dialled_is_refused(tmp_path: Path) -> None:
    for address in ("/ip4/0.0.0.0/tcp/4001", "/ip6/::/tcp/4001"):
        with pytest.raises(InputError, match="no node can dial"):
            load_config(tmp_path, {"announce": [address]}, {})
        assert not load_config(tmp_path, {"listen": [address]}, {}).accepts_remote_jobs
    with pytest.raises(InputError, match="length"):
        load_config(tmp_path, {"listen": ["/ip4/127.0.0.1/tcp/0"] * 9}, {})
