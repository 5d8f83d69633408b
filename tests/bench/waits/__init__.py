"""Measures the waits that users feel and that no other subject covers."""

from rich.console import Console
from rich.table import Table

from tests.bench.measure import show as duration
from tests.bench.waits import dashboard_route, first_minute, large_inputs


def show(console: Console) -> None:
    """Measure every wait, and print the table."""
    table = Table("wait", box=None)
    table.add_column("time", justify="right", no_wrap=True)
    for part in (first_minute, dashboard_route, large_inputs):
        for wait, seconds in part.waits().items():
            table.add_row(wait, duration(seconds))
    console.print(table)
