"""Describes a `msgspec.Struct` of the script, whose metaclass needs its fields at its creation."""

import sys
from typing import Any

from .lazy_annotations import annotations_of


def struct_header(cls: Any) -> tuple[dict[str, Any], dict[str, Any]] | None:
    """Return the arguments of `struct_body` and the class's keywords, or None for other classes."""
    msgspec = sys.modules.get("msgspec")
    if msgspec is None or not issubclass(cls, msgspec.Struct):
        return None
    names = cls.__struct_fields__
    defaults = dict(zip(reversed(names), reversed(cls.__struct_defaults__), strict=False))
    fields = {}
    for name in filter(names.__contains__, annotations_of(cls)):
        field = fields[name] = {"name": cls.__struct_encode_fields__[names.index(name)]}
        default = defaults.get(name, msgspec.NODEFAULT)
        if type(default).__module__.startswith("msgspec") and hasattr(default, "factory"):
            field["default_factory"] = default.factory
        elif default is not msgspec.NODEFAULT:
            field["default"] = default
    config = cls.__struct_config__
    keywords = {name: getattr(config, name) for name in dir(config) if not name.startswith("_")}
    keywords["tag"] = False if config.tag is None else config.tag
    keywords["kw_only"] = fields.keys().isdisjoint(cls.__match_args__)
    return {"fields": fields, "has_post_init": "__post_init__" in vars(cls)}, keywords


def struct_body(fields: dict[str, dict[str, Any]], has_post_init: bool) -> dict[str, Any]:
    """Return the namespace of a struct. Its annotations and methods are assigned later."""
    field = sys.modules["msgspec"].field
    body = {name: field(**options) for name, options in fields.items()}
    body["__annotations__"] = dict.fromkeys(fields, Any)
    if has_post_init:  # The metaclass keeps the one that it finds at first.
        body["__post_init__"] = lambda instance: type(instance).__post_init__(instance)
    return body
