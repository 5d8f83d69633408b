"""Checks a response of the control API against its OpenAPI description."""

from typing import Any

from jsonschema import Draft202012Validator

from meshd.daemon.operations import describe


def check(path: str, answer: Any, method: str = "get") -> None:
    """Check that a response matches its OpenAPI schema and has no undocumented fields."""
    description = describe()
    operation = description["paths"][path][method]
    (success,) = (code for code in operation["responses"] if code != "default")
    schema = operation["responses"][success]["content"]["application/json"]["schema"]
    components = description["components"]["schemas"]
    for component in components.values():
        if component.get("type") == "object" and "properties" in component:
            component["additionalProperties"] = False
    Draft202012Validator({**schema, "components": description["components"]}).validate(answer)
