"""Runs WebAssembly shards on one CPU thread, with WASI preview 1 or 2 and no network access.

A module reads its input from stdin, and its arguments follow the program name "main.wasm". It can
also read its inputs as /in/0, /in/1 and so on, and the job's files under /files or at their own
relative paths. The files of earlier stages are under /upstream-out. All of these are read-only. Its
output is what it writes to /out/result, or else to stdout. Other files that it writes to /out are
returned too.

NaNs are canonicalised, so the output is identical on every CPU unless the module reads the clock or
random numbers.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, lru_cache
from pathlib import Path

import wasmtime
from wasmtime import ExitTrap, Module, Store, Trap, TrapCode, WasiConfig, WasmtimeError, component
from wasmtime.component import Component

from meshd.base.pauses import STALL_NS, PauseAwareTimer
from meshd.core.shard_runs import RunShard
from meshd.host.workers.child import limits
from meshd.host.workers.child.answers import answers_environment
from meshd.host.workers.child.model_cache import ModelCache
from meshd.host.workers.child.run_folder import PASSED_FOLDER, RunFolder
from meshd.host.workers.child.watch import SAMPLE_S, FileWatch
from meshd.host.workers.pipe import UNLOADABLE
from protocols.errors import MeshError
from protocols.types import SECOND

PROGRAM = "main.wasm"
"""The program name that a WebAssembly module sees as `argv[0]`."""

_ROOT = Path("/")
"""The path at which a module sees the folders of its working directory."""

_INSTANCES_MAX = 1
"""Maximum number of instances for a WASI preview 1 module, which never creates others."""

_MEMORIES_MAX = 4
"""Maximum number of linear memories that a WebAssembly shard may create."""

_TABLES_MAX = 16
"""Maximum number of WebAssembly tables that a shard may create."""

_ELEMENTS_MAX = 1 << 20
"""Maximum number of elements in one WebAssembly table."""

_LINE_CHARS_MAX = 500
"""Maximum number of characters of a wasmtime error that a message quotes."""

_HEAD = b"\0asm\x01\0\0\0"
"""The magic number and version with which a core WebAssembly module begins."""

_COMPONENT_HEAD = b"\0asm\x0d\0\x01\0"
"""The magic number and version with which a WebAssembly component (WASI preview 2) begins."""

_COMPONENT_INSTANCES_MAX = 256
"""Maximum number of instances that a WebAssembly component may create."""

_COMPONENT_EXPORTS = 11
"""The id of the export section in a WebAssembly component."""

_RUN = "wasi:cli/run@0.2."
"""Name, without the patch version, of the interface that a runnable component must export."""

_NO_RUN = (
    "it is a component (WASI preview 2) that exports no wasi:cli/run: build a program with a main "
    "function, for the target wasm32-wasip2 or wasm32-wasip1"
)
"""The error message for a component that has no entry point."""

_TYPES = 1
"""The id of the type section in a core WebAssembly module."""

_IMPORTS = 2
"""The id of the import section in a core WebAssembly module."""

_EXPORTS = 7
"""The id of the export section in a core WebAssembly module."""

_START = b"\x06_start\0"
"""The bytes of the `_start` entry in an export section: name length, name, kind (function)."""
_NO_START = 'it exports no function "_start": it is not a WASI command'
"""The error message for a core module that has no entry point."""


class WasmRunner:
    """Runs WebAssembly shards, and caches recently compiled modules.

    Modules with and without fuel metering are cached separately, because their code differs.
    """

    def __init__(self) -> None:
        self._modules = {counted: ModelCache[Module | Component]() for counted in (False, True)}
        self._alarm = _Alarm()

    def loaded(self, shard: RunShard) -> Module | Component | None:
        """Return a shard's module if it is still in memory, or else None."""
        return self._modules[shard.fuel > 0].get(shard.model)

    def load(self, shard: RunShard, source: Path, compiled: str | None) -> Module | Component:
        """Load a shard's module from its machine code, or by compiling `source`, and keep it.

        Raises:
            MeshError: "bad-module", or `UNLOADABLE` if the file `compiled` does not suit this CPU.
        """
        engine = _engine(shard.fuel > 0)
        modules = self._modules[shard.fuel > 0]
        if compiled is None:
            with limits.memory(shard.memory_bytes):
                module = _checked(_compile, engine, source.read_bytes())
        else:
            with source.open("rb") as file:
                is_component = file.read(len(_COMPONENT_HEAD)) == _COMPONENT_HEAD
            module = _deserialize(Component if is_component else Module, engine, compiled)
        modules.keep(shard.model, module, source.stat().st_size)
        return module

    def run(
        self,
        module: Module | Component,
        shard: RunShard,
        folder: RunFolder,
        target: Path,
        files: FileWatch,
    ) -> None:
        """Run a WebAssembly module to completion under the shard's limits.

        Args:
            module: The module that `load` returned for this shard.
            shard: The arguments, environment and limits of the run.
            folder: The prepared folder with the module's inputs and files.
            target: The file that receives the module's stdout.
            files: The limits on the module's files, whose errors are raised too.

        Raises:
            MeshError: "bad-module", "unknown-import", "fuel-limit", "wall-limit", "memory-limit" or
                "wasm-failed".
        """
        with (
            limits.memory(shard.memory_bytes),
            self._alarm.watching(_engine(shard.fuel > 0), shard.wall_ns / SECOND, files),
        ):
            _run(module, shard, folder, target)


class _Alarm:
    """Stops a module that exceeds its time or file limits, using wasmtime's epoch interruption.

    One thread serves all runs. It sleeps for `SAMPLE_S` at a time and is woken only if it has gone
    idle, so a series of short runs causes few thread switches.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._run: tuple[wasmtime.Engine, PauseAwareTimer, FileWatch] | None = None
        """The engine, the time limit and the file limits of the module that is running."""
        self._is_idle = False
        self._exceeded: MeshError | None = None
        threading.Thread(target=self._watch, daemon=True).start()

    @contextmanager
    def watching(self, engine: wasmtime.Engine, seconds: float, files: FileWatch) -> Iterator[None]:
        """Interrupt the code in `engine` after `seconds`, or when `files` raises its error."""
        limit = PauseAwareTimer(round(seconds * SECOND), time.monotonic_ns(), interval_ns=STALL_NS)
        with self._changed:
            self._run = (engine, limit, files)
            self._exceeded = None
            if self._is_idle:
                self._changed.notify()
        try:
            yield
        finally:
            with self._changed:
                self._run = None
            if self._exceeded is not None:
                raise self._exceeded

    def _watch(self) -> None:
        with self._changed:
            while True:
                self._is_idle = self._run is None
                if self._is_idle:
                    self._changed.wait()
                    self._is_idle = False
                self._changed.wait(SAMPLE_S)
                if self._run is None:
                    continue
                engine, limit, files = self._run
                limit.advance(time.monotonic_ns())
                try:
                    files.sample()
                except MeshError as error:
                    self._exceeded = error
                except MemoryError, OSError:  # the module has used up what this process may have
                    pass
                if self._exceeded is not None or limit.has_expired:
                    engine.increment_epoch()


def _compile(engine: wasmtime.Engine, data: bytes) -> Module | Component:
    return Component(engine, data) if data.startswith(_COMPONENT_HEAD) else Module(engine, data)


def machine_code(data: bytes, *, counted: bool) -> bytearray:
    """Compile a module, with fuel metering if `counted`, to code that `WasmRunner.load` accepts.

    Raises:
        MeshError: "bad-module" if the module is invalid.
    """
    return _checked(_compile, _engine(counted), data).serialize()


def _deserialize(
    kind: type[Module] | type[Component], engine: wasmtime.Engine, path: str
) -> Module | Component:
    with suppress(WasmtimeError):  # a file system mounted with noexec cannot map code
        return kind.deserialize_file(engine, path)
    try:
        return kind.deserialize(engine, Path(path).read_bytes())
    except (WasmtimeError, OSError) as error:
        raise MeshError(UNLOADABLE, _one_line(error)) from None


def check_module(data: bytes) -> None:
    """Check that a WebAssembly module could run, without compiling its code.

    Compiling can take seconds, so the imports are checked by linking a stub that has only the
    module's type and import sections.

    Raises:
        MeshError: "bad-module" if it is invalid or has no entry point, or "unknown-import" if it
            imports anything but WASI.
    """
    if data.startswith(_COMPONENT_HEAD):
        return _check_component(data)
    _checked(Module.validate, _engine(False), data)
    sections = _sections(data)
    if _START not in sections.get(_EXPORTS, b""):
        raise MeshError("bad-module", _NO_START)
    _check_imports(_HEAD + sections.get(_TYPES, b"") + sections.get(_IMPORTS, b""))


@lru_cache(maxsize=16)
def _check_imports(imports_only: bytes) -> None:
    """Link a module that has no code. Success is cached, because even this takes 2 ms."""
    engine = _engine(False)
    store = Store(engine)
    store.set_wasi(WasiConfig())
    try:
        _linker(engine).instantiate(store, Module(engine, imports_only))
    except WasmtimeError as error:
        raise _unknown_import(_one_line(error)) from None
    finally:
        store.close()


def _check_component(data: bytes) -> None:
    """Check that a component exports `wasi:cli/run`; full validation would need compiling it."""
    try:
        exports = _sections(data).get(_COMPONENT_EXPORTS, b"")
    except IndexError:
        raise MeshError("bad-module", "it is a truncated WebAssembly component") from None
    if _RUN.encode() not in exports:
        raise MeshError("bad-module", _NO_RUN)


def _sections(data: bytes) -> dict[int, bytes]:
    """Return the raw sections of a valid module by id, each including its id and length prefix."""
    sections: dict[int, bytes] = {}
    begin = len(_HEAD)
    while begin < len(data):
        body = begin + 2
        while data[body - 1] & 128:  # the length is LEB128: the top bit means that more follows
            body += 1
        length = sum((data[n] & 127) << 7 * (n - begin - 1) for n in range(begin + 1, body))
        sections[data[begin]] = sections.get(data[begin], b"") + data[begin : body + length]
        begin = body + length
    return sections


def _checked[T](
    take: Callable[[wasmtime.Engine, bytes], T], engine: wasmtime.Engine, data: bytes
) -> T:
    """Compile or validate `data` with `take`, raising MeshError "bad-module" if it is invalid."""
    if not data.startswith((_HEAD, _COMPONENT_HEAD)):  # wasmtime would parse it as WAT text
        raise MeshError("bad-module", "it is not a WebAssembly module (version 1)")
    try:
        return take(engine, data)
    except WasmtimeError as error:
        raise MeshError("bad-module", f"wasmtime cannot load it: {_one_line(error)}") from None


@cache
def _engine(counted: bool) -> wasmtime.Engine:
    """Return the shared deterministic wasmtime engine, with fuel metering if `counted` is true."""
    config = wasmtime.Config()
    config.consume_fuel = counted
    config.epoch_interruption = True
    config.parallel_compilation = False
    config.cranelift_nan_canonicalization = True
    config.wasm_relaxed_simd_deterministic = True
    config.wasm_threads = False
    return wasmtime.Engine(config)


@cache
def _linker(engine: wasmtime.Engine) -> wasmtime.Linker:
    linker = wasmtime.Linker(engine)
    linker.define_wasi()
    return linker


def _run(module: Module | Component, shard: RunShard, folder: RunFolder, target: Path) -> None:
    engine = _engine(shard.fuel > 0)
    store = Store(engine)
    store.set_limits(
        memory_size=shard.memory_bytes,
        table_elements=_ELEMENTS_MAX,
        instances=_INSTANCES_MAX if isinstance(module, Module) else _COMPONENT_INSTANCES_MAX,
        tables=_TABLES_MAX,
        memories=_MEMORIES_MAX,
    )
    if shard.fuel:
        store.set_fuel(shard.fuel)
    store.set_epoch_deadline(1)
    store.set_wasi(_wasi(shard, folder, target))
    try:
        if isinstance(module, Module):
            _start_module(module, store)
        else:
            _start_component(module, store, shard, folder)
    except ExitTrap as trap:
        if trap.code:
            raise _failure(f"it ended with exit code {trap.code}", shard, folder) from None
    except Trap as trap:
        raise _trap_error(trap, trap.trap_code, shard, folder) from None
    except WasmtimeError as error:
        raise _wasmtime_error(error, shard) from None
    finally:
        store.close()


def _start_module(module: Module, store: Store) -> None:
    # A linker finds one export by name. `Instance.exports` wraps them all, which takes 0.3 s for a
    # module that has 2,500.
    exports = wasmtime.Linker(store.engine)
    exports.define_instance(store, PROGRAM, _linker(store.engine).instantiate(store, module))
    try:
        start = exports.get(store, PROGRAM, "_start")
    except WasmtimeError:
        raise MeshError("bad-module", _NO_START) from None
    if not isinstance(start, wasmtime.Func):
        raise MeshError("bad-module", _NO_START)
    start(store)


def _start_component(program: Component, store: Store, shard: RunShard, folder: RunFolder) -> None:
    linker = component.Linker(store.engine)
    linker.add_wasip2()
    instance = linker.instantiate(store, program)
    interface = instance.get_export_index(store, _RUN + "0")  # also matches later 0.2.x versions
    index = interface and instance.get_export_index(store, "run", interface)
    run = None if index is None else instance.get_func(store, index)
    if run is None:
        raise MeshError("bad-module", _NO_RUN)
    try:
        result = run(store)
    except ExitTrap:
        raise
    except WasmtimeError as error:  # a component's traps have no code, so match their text
        code = next((code for text, code in _TRAPS.items() if text in str(error)), None)
        raise _trap_error(error, code, shard, folder) from None
    if getattr(result, "tag", "") != "ok":
        raise _failure("it ended with a failure", shard, folder)


_TRAPS = {"all fuel consumed": TrapCode.OUT_OF_FUEL, "wasm trap: interrupt": TrapCode.INTERRUPT}
"""Trap codes keyed by their text in wasmtime's error message, for use with components."""


def _wasi(shard: RunShard, folder: RunFolder, target: Path) -> WasiConfig:
    wasi = WasiConfig()
    wasi.argv = [PROGRAM, *shard.command]
    if shard.inputs:
        wasi.stdin_file = str(folder.stdin)
    wasi.stdout_file = str(target)
    wasi.stderr_file = str(folder.stderr)
    for name in ("in", "files"):
        wasi.preopen_dir(f"{folder.work}/{name}", f"/{name}", fs_mutable=False)
    wasi.preopen_dir(f"{folder.work}/out", "/out")
    if shard.files:
        wasi.preopen_dir(str(folder.work / "files"), ".", fs_mutable=False)
    if shard.passed_files and (folder.work / PASSED_FOLDER).is_dir():
        wasi.preopen_dir(f"{folder.work}/{PASSED_FOLDER}", f"/{PASSED_FOLDER}", fs_mutable=False)
    environment = limits.cores_environment(shard) | shard.options.env
    wasi.env = list((environment | answers_environment(shard, _ROOT)).items())
    return wasi


def _trap_error(
    trap: Exception, code: TrapCode | None, shard: RunShard, folder: RunFolder
) -> MeshError:
    match code:
        case TrapCode.OUT_OF_FUEL:
            return MeshError("fuel-limit", f"it used its fuel of {shard.fuel} instructions")
        case TrapCode.INTERRUPT:
            return MeshError(
                "wall-limit", f"it was ended at its limit of {shard.wall_ns / SECOND:g} s"
            )
        case TrapCode.ALLOCATION_TOO_LARGE:
            return MeshError(*limits.out_of_memory(shard.memory_bytes))
    cause = str(trap).rpartition("Caused by:")[2].strip() or _one_line(trap)
    return _failure(f"it was ended: {cause[:_LINE_CHARS_MAX]}", shard, folder)


def _failure(how: str, shard: RunShard, folder: RunFolder) -> MeshError:
    """Return the error of a program that failed, naming its memory limit if that may be the cause.

    Wasmtime does not report a refused `memory.grow` to its host. The runtimes of Rust, Go, C++ and
    Python print that an allocation has failed, and other programs end without a word.
    """
    tail = folder.stderr_tail()
    if limits.is_out_of_memory(folder.stderr_ends().decode(errors="replace")):
        code, message = limits.out_of_memory(shard.memory_bytes)
        return MeshError(code, f"{how}{tail} ({message})")
    limit = f"memory_mb = {shard.memory_bytes >> 20}"
    hint = f" (if it ran out of memory, raise its limit of {limit})"
    is_explained = bool(tail) and "out of bounds memory" not in how
    return MeshError("wasm-failed", how + tail + ("" if is_explained else hint))


def _wasmtime_error(error: WasmtimeError, shard: RunShard) -> MeshError:
    text = _one_line(error)
    if any(sign in text for sign in ("unknown import", "incompatible import", "component imports")):
        return _unknown_import(text)
    if "memory limits" in text or ("memory" in text and "exceed" in text):
        return MeshError(*limits.out_of_memory(shard.memory_bytes))
    if "all fuel consumed" in text:  # the module's start function ran out of fuel
        return MeshError("fuel-limit", f"it used its fuel of {shard.fuel} instructions")
    return MeshError("bad-module", f"it cannot be started: {text}")


def _unknown_import(text: str) -> MeshError:
    return MeshError("unknown-import", f"{text}; only WASI preview 1 and 2 can be imported")


def _one_line(error: Exception) -> str:
    return " ".join(str(error).split())[:_LINE_CHARS_MAX]
