"""Imports onnxruntime with its telemetry turned off. No other module imports it directly."""

from meshd.base.distribution import has_runtime, missing_runtime
from meshd.base.telemetry import disable_telemetry

disable_telemetry()

if not has_runtime("onnx"):
    raise missing_runtime("onnx")

import onnxruntime  # noqa: E402 - it reads the opt-out variable as it loads
from onnxruntime.capi import onnxruntime_pybind11_state as bindings  # noqa: E402

__all__ = ["bindings", "onnxruntime"]
