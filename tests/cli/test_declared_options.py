"""An option is declared once, and its keys, its arguments and its names in errors follow."""

import pytest

from meshd.cli import script
from meshd.cli.job_options import JobOptions
from meshd.cli.job_run import InputOptions
from meshd.client.executor_options import WorkerOptions
from meshd.client.options.groups import options_of
from meshd.client.options.program import ContainerOptions, ProcessOptions
from meshd.client.options.resident import VersionOptions
from meshd.client.project.option_keys import GROUPS
from meshd.client.resident_program import ResidentOptions
from meshd.host.jobfiles.schema import Job, Placement, Region
from protocols.jobspec import Limits, ResidentSpec
from protocols.servers import ServerSettings

TABLES = {
    "settings": ServerSettings,
    "": Job,
    "limits": Limits,
    "placement": Placement,
    "placement.region": Region,
    "resident": ResidentSpec,
}


def arguments(*groups) -> set[str]:
    return {each.argument for group in groups for each in options_of(group)}


@pytest.mark.parametrize("group", [*GROUPS.values(), JobOptions, InputOptions])
def test_every_key_that_an_option_names_is_a_key_of_a_job(group):
    for each in options_of(group):
        for key in filter(None, (each.info.sets, *each.info.affects)):
            table, _, name = key.rpartition(".")
            assert name in TABLES[table].__struct_fields__, each.key


@pytest.mark.parametrize("group", [VersionOptions, script._PythonShardOptions])
def test_an_option_that_a_group_describes_anew_keeps_its_key(group):
    keys = {each.name: each.info.sets for each in options_of(group)}
    inherited = {each.name: each.info.sets for each in options_of(group.__base__)}
    assert inherited.items() <= keys.items()


def test_a_python_call_has_the_options_of_a_resident_program():
    declared = arguments(VersionOptions) - {"secrets"} | {"folder"}
    assert ResidentOptions.__annotations__.keys() == declared


def test_an_executor_has_the_options_that_all_programs_share():
    assert arguments(ProcessOptions, ContainerOptions) <= WorkerOptions.__annotations__.keys()
