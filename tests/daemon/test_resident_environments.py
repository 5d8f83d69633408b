"""A real daemon deletes the Python environments that no version of a resident program needs."""

import pytest

from meshd.base.python_version import python_platform, python_version
from meshd.daemon.api.schema.residents import (
    EndResidentRequest,
    StartResidentRequest,
    StopResidentRequest,
    UpdateResidentRequest,
)
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.host.workers.environments import EnvironmentCache
from meshd.scheduler.residents import supervisor
from protocols.platforms import PLATFORM
from tests.daemon.conftest import until
from tests.host.dependencies.wheels import make_wheel

pytestmark = pytest.mark.long

CONFIG = Config(name="a", allow_command=True)

SCRIPT = "import greeter, time; assert greeter.VERSION != '0.0'; time.sleep(600)"
"""A program that fails with version 0.0 of its requirement."""


@pytest.fixture(autouse=True)
def advertised_platform(monkeypatch):
    """Make the daemons advertise their platform, which only one that runs alone does."""
    features = Daemon._machine_features
    platform = PLATFORM + python_platform()
    monkeypatch.setattr(Daemon, "_machine_features", lambda self: [*features(self), platform])


async def order(group, daemon, version, name="fire", *, healthy_after_s=0.0, updates=False):
    """Start or update a program that needs a version of the package `greeter`."""
    wheel = daemon.blobs.put(make_wheel(group.folder, "greeter", version).read_bytes())
    spec = {
        "name": name,
        "kind": "command",
        "shards": [{"command": ["python", "-c", SCRIPT]}],
        "python": python_version(),
        "environments": {python_platform(): [wheel]},
        "resident": {"healthy_after_s": healthy_after_s},
    }
    if updates:
        await daemon.api.residents.update(name, UpdateResidentRequest(spec))
    else:
        await daemon.api.residents.start(StartResidentRequest(name, ["a"], spec))


async def reaches(daemon, state, version, name="fire"):
    def has_reached():
        (node,) = daemon.api.residents.get(name).nodes
        return (node.state, node.version) == (state, version)

    await until(has_reached)


async def starts_proving(daemon, version, name="fire"):
    """Wait for the process of a version, whose state is `proving` even while it is prepared."""

    def has_started():
        copy = daemon.node.residents.member.copies[daemon.identity.node_id, name]
        process = copy.supervisor.process
        return process and process.version.number == version and process.started_at is not None

    await reaches(daemon, "proving", version, name)
    await until(has_started)


async def remove(daemon, name):
    await daemon.api.residents.stop(name, StopResidentRequest())
    await daemon.api.residents.remove(name, EndResidentRequest())
    await until(lambda: all(each.name != name for each in daemon.api.residents.all()))


def installed(daemon):
    """Return the time at which each environment was built, by its version of `greeter`."""
    found = {}
    for folder in daemon.pythons.environments.folder.glob("*/lib/*/site-packages/greeter-*"):
        try:
            found[folder.name.split("-")[1][:3]] = folder.with_name("greeter.py").stat().st_ctime_ns
        except FileNotFoundError:  # It is being built or deleted.
            continue
    return found


async def test_only_the_environments_of_dropped_versions_are_deleted(group, monkeypatch) -> None:
    monkeypatch.setattr(supervisor, "FAILURES_MAX", 1)
    daemon = await group.up("a", CONFIG)
    await order(group, daemon, "1.0")
    await reaches(daemon, "running", 1)
    proven = installed(daemon)
    await order(group, daemon, "0.0", healthy_after_s=600, updates=True)
    await reaches(daemon, "rolled-back", 1)
    await until(lambda: installed(daemon) == proven)
    await order(group, daemon, "2.0", updates=True)
    await reaches(daemon, "running", 3)
    await until(lambda: list(installed(daemon)) == ["2.0"])
    shared = installed(daemon)
    await order(group, daemon, "2.0", "smoke", healthy_after_s=600)
    await starts_proving(daemon, 1, "smoke")
    await daemon.api.residents.stop("smoke", StopResidentRequest())
    await reaches(daemon, "stopped", 1, "smoke")
    await remove(daemon, "fire")
    assert installed(daemon) == shared
    await remove(daemon, "smoke")
    await until(lambda: not any(daemon.pythons.environments.folder.iterdir()))


async def test_a_start_deletes_what_a_crash_has_left_but_not_what_is_proven(group) -> None:
    async def never(cache):
        """Stand for a daemon that crashes before it deletes anything."""

    daemon = await group.up("a", CONFIG)
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(EnvironmentCache, "delete_dropped", never)
        for number in (1, 2):
            await order(group, daemon, f"{number}.0", updates=number > 1)
            await reaches(daemon, "running", number)
        await order(group, daemon, "3.0", healthy_after_s=600, updates=True)
        await starts_proving(daemon, 3)
        kept = installed(daemon)
        assert sorted(kept) == ["1.0", "2.0", "3.0"]
        del kept["1.0"]
        await group.kill("a")
    daemon = await group.up("a", CONFIG)
    await starts_proving(daemon, 3)
    await until(lambda: installed(daemon) == kept)
