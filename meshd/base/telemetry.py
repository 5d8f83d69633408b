"""Turns off the usage reports that some of meshd's dependencies send to their makers."""

import os

OPT_OUT_VARIABLES = ("ORT_DISABLE_TELEMETRY", "HF_HUB_DISABLE_TELEMETRY")
"""Environment variables that turn off telemetry in onnxruntime and in the Hugging Face client."""


def telemetry_environment() -> dict[str, str]:
    """Return the opt-out variables for a process: "1", unless the operator set another value."""
    return {name: os.environ.get(name) or "1" for name in OPT_OUT_VARIABLES}


def disable_telemetry() -> None:
    """Set the opt-out variables in this process.

    The libraries read these variables as they load, so call this before importing them.
    """
    os.environ.update(telemetry_environment())
