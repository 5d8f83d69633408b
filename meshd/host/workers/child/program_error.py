"""The error of a program that has run, with the facts that a service needs to assign blame."""

from protocols.errors import MeshError
from protocols.job import TurnFault


class ProgramError(MeshError):
    """A failure of a user's program, whose `fault` is reported if the run is a service's turn."""

    def __init__(self, code: str, message: str, fault: TurnFault) -> None:
        super().__init__(code, message)
        self.fault = fault
