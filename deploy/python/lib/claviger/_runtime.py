"""Loads a project, and calls its functions.

main.c runs load() once, and the engine then takes a snapshot of the interpreter's memory. Each function call starts from that
snapshot, and runs call().
"""

from __future__ import annotations

import gc
import json
import os
import sys
import time
import warnings
from importlib.machinery import PathFinder
from types import CoroutineType

import _claviger

from . import _sockets
from ._errors import PROJECT, log_unhandled_exception, report_failure, utf8
from ._json import encode
from ._strftime import strftime

TYPE_CHECKING = False  # importing the module typing would make every snapshot larger
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any

_CO_COROUTINE = 0x80  # the flag in the code object of an async function

# The project's functions that can be called, by name.
_functions: dict[str, Callable[..., object]] = {}

# The state of the module random right after its import. It is None if the project has not imported that module while it loaded,
# or has already drawn numbers from it then.
_unused_random_state: object = None


def _import_random(run_module: Callable[[], None]) -> None:
    global _unused_random_state
    # The module seeds its generator during the import. The engine can ignore that use of randomness, because each call seeds it again.
    _claviger.ignore_random(True)
    try:
        run_module()
    finally:
        _claviger.ignore_random(False)
    _unused_random_state = sys.modules["random"].getstate()


def _import_asyncio(run_module: Callable[[], None]) -> None:
    run_module()
    __import__("claviger._loop")  # installs its event loop


def _import_logging(run_module: Callable[[], None]) -> None:
    """Sends the records of the module logging to the call's log."""
    run_module()
    import logging

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            text = utf8(self.format(record))
            if record.levelno >= logging.ERROR:
                _claviger.log_error(text)
            elif record.levelno >= logging.WARNING:
                _claviger.log_warn(text)
            elif record.levelno >= logging.INFO:
                _claviger.log_info(text)
            else:
                _claviger.log_debug(text)

    default_handler = Handler()
    original_basic_config = logging.basicConfig

    def basic_config(**options: Any) -> None:
        logging.root.removeHandler(default_handler)  # basicConfig does nothing while there is a handler
        if options.keys().isdisjoint(("filename", "handlers", "stream")):
            options["handlers"] = [Handler()]
        original_basic_config(**options)

    logging.basicConfig = basic_config
    logging.root.addHandler(default_handler)
    logging.root.setLevel(logging.INFO)


def _import_ssl(run_module: Callable[[], None]) -> None:
    raise ModuleNotFoundError("No module named '_ssl', because " + _sockets.ADVICE, name="_ssl")


def _adapt_zoneinfo(common: Any) -> None:
    """Makes the error for a missing time zone say how to install the time zone data."""
    original_load_tzdata = common.load_tzdata

    def load_tzdata(key: str) -> object:
        if PathFinder.find_spec("tzdata") is None:
            raise common.ZoneInfoNotFoundError(f"No time zone found with key {key}: install the package tzdata into the folder packages")
        return original_load_tzdata(key)

    common.load_tzdata = load_tzdata


# Each of these functions takes over the import of a module. Its argument runs the module's code.
_IMPORT_WRAPPERS = {
    "asyncio": _import_asyncio,
    "logging": _import_logging,
    "random": _import_random,
    "ssl": _import_ssl,
}

# Each of these functions receives a module after its import.
_AFTER_IMPORT = {
    "http.client": _sockets.adapt_http_client,
    "socket": _sockets.adapt_socket,
    "urllib3.connectionpool": _sockets.adapt_urllib3,
    "zoneinfo._common": _adapt_zoneinfo,
}


class _AdaptingFinder:
    """An import hook that adapts some modules to the sandbox. Importing them all in advance would make every project's snapshot larger."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in _IMPORT_WRAPPERS and name not in _AFTER_IMPORT:
            return None
        spec: Any = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None:
            return None
        # A project's own module may have the name of a standard one, and stays unchanged. urllib3 is always part of the project.
        if spec.origin.startswith(PROJECT) and not name.startswith("urllib3."):
            return None

        original_exec_module = spec.loader.exec_module

        def exec_module(module: ModuleType) -> None:
            if name in _IMPORT_WRAPPERS:
                _IMPORT_WRAPPERS[name](lambda: original_exec_module(module))
            else:
                original_exec_module(module)
                _AFTER_IMPORT[name](module)

        spec.loader.exec_module = exec_module
        return spec  # type: ignore[no-any-return]


def _exported_functions(module: ModuleType) -> dict[str, Callable[..., object]]:
    """Returns the functions that __all__ names. Without __all__, it returns those that the module itself defines without a leading underscore."""
    names = getattr(module, "__all__", None)
    if names is None:
        names = [name for name, value in vars(module).items() if name[0] != "_" and getattr(value, "__module__", None) == module.__name__]

    functions: dict[str, Callable[..., object]] = {}
    for name in names:
        value = getattr(module, name)
        if callable(value) and not isinstance(value, type):
            functions[name] = value
    return functions


def _is_async(function: object) -> bool:
    code = getattr(function, "__code__", None)
    return bool(getattr(code, "co_flags", 0) & _CO_COROUTINE)


def _format_warning(message: Warning | str, category: type[Warning], filename: str, lineno: int, line: str | None = None) -> str:
    return f"{filename.removeprefix(PROJECT)}:{lineno}: {category.__name__}: {message}\n"


def _prepare_interpreter(entry_folder: str) -> None:
    os.chdir(PROJECT)
    sys.path[:0] = dict.fromkeys([entry_folder, PROJECT.rstrip("/")])  # only once if they are the same folder
    sys.path.append(PROJECT + "packages")
    sys.meta_path.insert(0, _AdaptingFinder())
    time.strftime = strftime  # type: ignore[assignment]

    # The caller receives the log, so the entries that Python writes by itself must not quote the source code.
    warnings.formatwarning = _format_warning
    sys.unraisablehook = lambda unraisable: log_unhandled_exception("Exception ignored", unraisable.exc_value)


def _load_project() -> list[str]:
    """Imports the project's entry module, and returns the names of its functions."""
    global _unused_random_state
    folder, file = os.path.split(PROJECT + os.environ["CLAVIGER_ENTRY"])
    _prepare_interpreter(folder)

    module = __import__(file.removesuffix(".py"))
    if getattr(module, "__file__", None) != f"{folder}/{file}":
        raise ImportError(f"{file} has the name of another module: rename it")
    _functions.update(_exported_functions(module))
    if not _functions:
        raise ImportError(f"{file} defines no function that can be called")
    if any(_is_async(function) for function in _functions.values()):
        __import__("asyncio")  # now, so that it is part of the snapshot

    if _unused_random_state is not None and _unused_random_state != sys.modules["random"].getstate():
        # A module has drawn random numbers during its import, and a snapshot would repeat them in every call. This request for
        # randomness makes the engine notice that, so that it loads the project again for each call.
        os.urandom(1)
        _unused_random_state = None

    gc.collect()
    gc.freeze()  # later collections skip the objects in the snapshot
    return list(_functions)


def _call_function() -> object:
    if _unused_random_state is not None:
        sys.modules["random"].seed(int.from_bytes(os.urandom(32)))
    function = _functions[_claviger.function_name().decode()]
    result = function(*json.loads(_claviger.input()))
    if isinstance(result, CoroutineType):
        import asyncio

        return asyncio.run(result)
    return result


def _run_and_encode(step: Callable[[], object]) -> bytes | None:
    """Returns the result of step as JSON. If that fails, it reports the exception to the host, and returns None."""
    try:
        return encode(step())
    except BaseException as e:
        report_failure(e)
        return None


def load() -> bytes | None:
    return _run_and_encode(_load_project)


def call() -> bytes | None:
    return _run_and_encode(_call_function)
