"""The real release 0.7.0 and this commit read each other's records of services, where they may."""

import subprocess
import sys

import pytest
from msgspec import msgpack

from meshd.scheduler.services.guarded.record import ServiceState, read_definition, read_state
from tests.patience import HUNG_S
from tests.released.mixed_mesh import released_tree

pytestmark = [pytest.mark.long, pytest.mark.extended]

OLD_GUARDIAN = """
import sys
from msgspec import msgpack
from meshd.scheduler.jobs.guarded.record import *
from protocols.jobspec import JobSpec, ShardSpec

spec = JobSpec("x", "command", (ShardSpec(),), verify="dup", piped=True)
definition = msgpack.encode(ServiceDefinition("x", spec, 1, 1, 0, None, "a", None, 3, False))
state = msgpack.encode(ServiceState().after(TurnResult(1), [("first", "add 1")]))
rows = [{REGISTER_KEY: bytes.fromhex(each)} for each in sys.argv[1:]]
refused = [bool(row_faults({DEFINITION_KEY: definition}, each)) for each in rows]
sys.stdout.buffer.write(msgpack.encode((definition, state, refused)))
"""
"""A program that prints a record of its release, and whether it refuses each given register."""


def test_old_records_open_and_0_7_0_refuses_one_with_sealed_ids():
    sealed, _ = ServiceState().with_rows({}, ())
    registers = [msgpack.encode(each).hex() for each in (ServiceState(), sealed)]
    command = [sys.executable, "-c", OLD_GUARDIAN, *registers]
    output = subprocess.check_output(command, cwd=released_tree("0.7.0"), timeout=HUNG_S)
    definition, state, refused = msgpack.decode(output)
    assert refused == [False, True]
    assert read_definition(definition).spec.verify == "dup"
    (outcome,) = read_state(state).outcomes
    assert outcome.has_id and outcome.is_for("add 1")
