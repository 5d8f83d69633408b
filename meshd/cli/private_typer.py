"""The private parts of Typer that the commands need, and the only module that reaches them.

Typer exports neither the errors of its parser nor its shell completion. `pyproject.toml` therefore
gives it an upper bound. Check this module before you raise that bound.
"""

from typer._click.exceptions import ClickException, NoArgsIsHelpError
from typer._completion_classes import completion_init
from typer._completion_shared import get_completion_script

__all__ = ["ClickException", "NoArgsIsHelpError", "completion_init", "get_completion_script"]
