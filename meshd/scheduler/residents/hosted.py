"""Describes a node's resident programs to the scheduler, which runs commands beside them."""

from collections.abc import Iterator

from meshd.core.shard_runs import ProgramAccess
from meshd.scheduler.jobs.holder.beside import HostedProgram
from meshd.scheduler.residents.member import ResidentMember
from protocols.jobspec import ResidentSpec
from protocols.types import NodeId


def hosted_programs(member: ResidentMember, me: NodeId) -> Iterator[HostedProgram]:
    """Yield each program that has a folder here, with the rights of the version that last ran."""
    for copy in member.installed():
        row = copy.row
        version = row.current or row.wanted
        settings = version.settings if version else ResidentSpec()
        ports = settings.ports or (row.name,)
        access = ProgramAccess(
            row.program, row.name, ports, settings.services or (), row.origin == me, row.secrets
        )
        yield HostedProgram(row.origin, access, row.is_discarded)
