"""Reads the process-wide settings that a forked worker inherits, and applies them on a worker."""

import gc
import locale
import os
import pickle
import resource
import signal
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from .state import SCRIPT

_LOCAL_ZONE = "/etc/localtime"
"""The file of the machine's time zone, which applies if `TZ` is not set."""

_ZONES = "/usr/share/zoneinfo"
"""The folder of the time zone database."""

_CATEGORIES = ("LC_COLLATE", "LC_CTYPE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME")
"""The parts of a locale that change results."""

_LIMITS = ("RLIMIT_AS", "RLIMIT_CPU", "RLIMIT_DATA", "RLIMIT_FSIZE", "RLIMIT_STACK")
"""The resource limits that travel."""

_SIGNALS = ("SIGALRM", "SIGPROF", "SIGUSR1", "SIGVTALRM")
"""The signals whose handlers travel. Calls send them to themselves, mostly as timeouts."""

_NUMPY_ERRORS = {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"}
"""NumPy's default handling of floating-point errors."""

_NUMPY_PRINTING = {
    **{"edgeitems": 3, "threshold": 1000, "floatmode": "maxprec", "precision": 8, "sign": "-"},
    **{"suppress": False, "linewidth": 75, "nanstr": "nan", "infstr": "inf", "legacy": False},
}
"""NumPy's default print options, apart from those that are None."""


class ProcessSetting(NamedTuple):
    """One setting of a process."""

    module: str
    """The module that has the setting. It is read only if the caller has imported that module."""
    read: Callable[[Any], Any]
    """Takes the module and returns the value. A worker skips an empty dictionary."""
    apply: Callable[[Any, Any], object]
    """Takes the module and the value."""


def apply_settings(
    pickles: dict[str, bytes | str], unpickle: Callable[[bytes], Any] = pickle.loads
) -> dict[str, str]:
    """Apply the caller's settings, and return a message for each that has failed, by its name.

    Args:
        pickles: The pickle of each setting, or the reason why the caller could not make one.
    """
    failures = {}
    for name, data in pickles.items():
        setting = SETTINGS[name]
        try:
            if isinstance(data, str):
                import_module(setting.module)
                raise pickle.PicklingError(data)
            if (value := SCRIPT.loads(data, unpickle)) != {}:
                setting.apply(import_module(setting.module), value)
        except Exception as error:  # noqa: BLE001 (libraries reject a value with any exception)
            # No call can depend on the settings of a library that the worker lacks.
            if not (isinstance(error, ImportError) and error.name == setting.module):
                message = f"a worker cannot take over the script's {name}, which calls may need"
                failures[name] = f"{message}: {error}"
    return failures


def _zone_file(name: str) -> bytes:
    with suppress(OSError):
        return Path(_ZONES, name.removeprefix(":")).read_bytes()
    return b""


def _read_zone(_: Any) -> tuple[str, bytes]:
    """Return the value of `TZ` that selects this process's time zone, and the zone's file."""
    if "TZ" in os.environ:
        return os.environ["TZ"], _zone_file(os.environ["TZ"])
    contents = _zone_file(_LOCAL_ZONE)
    name = os.path.realpath(_LOCAL_ZONE).rpartition("zoneinfo/")[2]
    return name if contents else "UTC0", contents


def _apply_zone(_: Any, zone: tuple[str, bytes]) -> None:
    name, contents = zone
    if contents and _zone_file(name) != contents:  # The node lacks the zone, or has other rules.
        with tempfile.NamedTemporaryFile(prefix="zone-", delete=False) as file:
            file.write(contents)
        name = f":{file.name}"
    os.environ["TZ"] = name
    time.tzset()


def _read_umask(_: Any) -> int:
    mask = os.umask(0o077)  # Another thread's new file is at worst too private.
    os.umask(mask)
    return mask


def _read_locale(_: Any) -> dict[str, str]:
    names = {each: locale.setlocale(getattr(locale, each)) for each in _CATEGORIES}
    if locale.getpreferredencoding(False).upper() == "UTF-8":  # Workers use UTF-8 already.
        del names["LC_CTYPE"]
    return names


def _apply_locale(_: Any, names: dict[str, str]) -> None:
    for category, name in names.items():
        try:
            locale.setlocale(getattr(locale, category), name)
        except locale.Error:
            raise ValueError(f"its node lacks {name}; install that locale there") from None


class _NamedCategory(type):
    """The type of a warning category that matches by name, so that no filter imports a module."""

    def __subclasscheck__(cls, other: type) -> bool:
        return any(_name_of(each) == cls.__name__ for each in other.__mro__)


class _LoadingCategory(type):
    """The type of a category that matches any warning while a call is being unpickled."""

    def __subclasscheck__(cls, other: type) -> bool:
        return SCRIPT.is_loading_call


def _name_of(category: type) -> str:
    return f"{category.__module__}.{category.__qualname__}"


def _read_filters(_: Any) -> list[tuple[Any, ...]]:
    return [
        (action, text, kind if kind.__module__ == "builtins" else _name_of(kind), *place)
        for action, text, kind, *place in list[Any](warnings.filters)
    ]


def _apply_filters(module: Any, filters: list[tuple[Any, ...]]) -> None:
    warnings.resetwarnings()
    # A forked worker does not import the script's modules again, so their warnings cannot fail it.
    module.filters.append(("ignore", None, _LoadingCategory("Loading", (Warning,), {}), None, 0))
    for action, text, kind, *place in filters:
        category = _NamedCategory(kind, (Warning,), {}) if isinstance(kind, str) else kind
        module.filters.append((action, text, category, *place))


def _read_limits(_: Any) -> dict[str, int]:
    return {name: resource.getrlimit(getattr(resource, name))[0] for name in _LIMITS}


def _apply_limits(_: Any, limits: dict[str, int]) -> None:
    """Take over soft limits, as far as the node's hard limits allow."""
    for name, wanted in limits.items():
        soft, hard = resource.getrlimit(getattr(resource, name))
        finite = [each for each in (wanted, hard) if each != resource.RLIM_INFINITY]
        if (allowed := min(finite, default=wanted)) != soft:
            resource.setrlimit(getattr(resource, name), (allowed, hard))


def _read_handlers(_: Any) -> dict[str, Any]:
    handlers = {name: signal.getsignal(getattr(signal, name)) for name in _SIGNALS}
    return {
        name: handler
        for name, handler in handlers.items()
        if handler is signal.SIG_IGN or getattr(handler, "__module__", "") == "__main__"
    }


def _apply_handlers(_: Any, handlers: dict[str, Any]) -> None:
    for name, handler in handlers.items():
        signal.signal(getattr(signal, name), handler)


def _read_decimal(decimal: Any) -> Any:
    context = decimal.getcontext().copy()
    context.clear_flags()
    return pickle.dumps(context) if repr(context) != repr(decimal.Context()) else {}


def _changed(values: Any, defaults: Any) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value != defaults.get(name)}


def _read_pandas(pandas: Any) -> dict[str, Any]:
    config = pandas._config.config
    names = config._registered_options.keys() - config._deprecated_options.keys()
    defaults = {name: config._registered_options[name].defval for name in sorted(names)}
    return _changed({name: pandas.get_option(name) for name in defaults}, defaults)


def _read_matplotlib(matplotlib: Any) -> dict[str, Any]:
    # Reading the backend through `rcParams` would choose one, and a worker has no screen.
    values = dict(dict.items(matplotlib.rcParams))
    kept = {name: values[name] for name in values if name not in ("backend", "interactive")}
    return _changed(kept, dict(dict.items(matplotlib.rcParamsDefault)))


def _accessors(module: str, getter: str, setter: str) -> ProcessSetting:
    """Return a setting that has one function to read it and one to change it."""
    return ProcessSetting(
        module, lambda own: getattr(own, getter)(), lambda own, value: getattr(own, setter)(value)
    )


SETTINGS = {
    "time zone": ProcessSetting("time", _read_zone, _apply_zone),
    "umask": ProcessSetting("os", _read_umask, lambda _, mask: os.umask(mask)),
    "locale": ProcessSetting("locale", _read_locale, _apply_locale),
    "arguments": ProcessSetting(
        "sys", lambda _: sys.argv, lambda own, argv: setattr(own, "argv", argv)
    ),
    "recursion limit": _accessors("sys", "getrecursionlimit", "setrecursionlimit"),
    "limit on digits": _accessors("sys", "get_int_max_str_digits", "set_int_max_str_digits"),
    "limit on CSV fields": _accessors("_csv", "field_size_limit", "field_size_limit"),
    "socket timeout": _accessors("_socket", "getdefaulttimeout", "setdefaulttimeout"),
    "garbage collection": ProcessSetting(
        "gc", lambda _: gc.isenabled(), lambda _, is_on: gc.enable() if is_on else gc.disable()
    ),
    "resource limits": ProcessSetting("resource", _read_limits, _apply_limits),
    "signal handlers": ProcessSetting("signal", _read_handlers, _apply_handlers),
    "decimal context": ProcessSetting(
        "decimal", _read_decimal, lambda own, data: own.setcontext(pickle.loads(data))
    ),
    "NumPy error handling": ProcessSetting(
        "numpy",
        lambda own: _changed(own.geterr(), _NUMPY_ERRORS),
        lambda own, values: own.seterr(**values),
    ),
    "NumPy print options": ProcessSetting(
        "numpy",
        lambda own: _changed(own.get_printoptions(), _NUMPY_PRINTING),
        lambda own, values: own.set_printoptions(**values),
    ),
    "pandas options": ProcessSetting(
        "pandas", _read_pandas, lambda own, values: [own.set_option(*x) for x in values.items()]
    ),
    "scikit-learn configuration": ProcessSetting(
        "sklearn",
        lambda own: _changed(own.get_config(), own._config._global_config),
        lambda own, values: own.set_config(**values),
    ),
    "Matplotlib style": ProcessSetting(
        "matplotlib", _read_matplotlib, lambda own, values: own.rcParams.update(values)
    ),
    "mpmath precision": ProcessSetting(
        "mpmath",
        lambda own: _changed({"prec": own.mp.prec}, {"prec": sys.float_info.mant_dig}),
        lambda own, values: setattr(own.mp, "prec", values["prec"]),
    ),
    "warning filters": ProcessSetting("warnings", _read_filters, _apply_filters),
}
"""The settings that reach workers, by the name that messages use, in the order of application."""
