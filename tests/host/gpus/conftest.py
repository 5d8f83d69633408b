"""Fixtures that provide two imitated GPUs."""

from collections.abc import Iterator

import pytest

from tests.host.gpus.imitated_gpus import ImitatedGpus


@pytest.fixture(scope="package")
def installed(tmp_path_factory: pytest.TempPathFactory) -> ImitatedGpus:
    return ImitatedGpus(tmp_path_factory.mktemp("gpus"))


@pytest.fixture
def machine(installed: ImitatedGpus) -> Iterator[ImitatedGpus]:
    yield installed
    installed.repair()
