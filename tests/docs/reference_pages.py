"""Generated pages of the manual, each with the function that writes it from the code."""

from collections.abc import Callable
from pathlib import Path

from tests.docs import (
    reference_access,
    reference_cli,
    reference_client,
    reference_config,
    reference_errors,
    reference_http_api,
    reference_limits,
    reference_metrics,
    reference_protocol,
    reference_python_names,
    reference_scenario_keys,
)

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"

PAGES: dict[str, Callable[[], str]] = {
    "cli.md": reference_cli.render,
    "config.md": reference_config.render,
    "http-api.md": reference_http_api.render,
    "client-methods.md": reference_client.render,
    "metrics.md": reference_metrics.render,
    "limits.md": reference_limits.render,
    "errors.md": reference_errors.render,
    "protocol-messages.md": reference_protocol.render,
    "security.md": reference_access.render,
    "python-names.md": reference_python_names.render,
    "scenario-keys.md": reference_scenario_keys.render,
}
