"""Access to the Hugging Face Hub, with its failures reported as meshd's errors."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from meshd.base.distribution import missing_models_extra
from meshd.base.telemetry import disable_telemetry
from protocols.errors import MeshError, NotFound


@contextmanager
def hub_access(name: str) -> Iterator[Any]:
    """Yield the module `huggingface_hub`, with its telemetry off, to download the model `name`.

    Raises:
        NotFound: "unknown-model" if the model does not exist or access to it is denied.
        MeshError: "hub-unreachable" if a download fails for another reason, or "missing-extra".
    """
    disable_telemetry()
    try:
        import huggingface_hub as hub
        from huggingface_hub import errors
    except ImportError:
        raise missing_models_extra() from None
    try:
        yield hub
    except (OSError, errors.EntryNotFoundError, errors.HFValidationError) as error:
        status = getattr(getattr(error, "response", None), "status_code", None)
        if status in (401, 403, 404):
            message = f"{name} is not a local folder or an accessible model on the hub ({status})"
            raise NotFound("unknown-model", f"{message}; a gated model needs HF_TOKEN") from None
        reason = str(error).strip().partition("\n")[0]
        raise MeshError("hub-unreachable", f"cannot download {name}: {reason}") from None
