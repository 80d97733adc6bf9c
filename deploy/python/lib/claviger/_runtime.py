"""Loads a project, and calls its functions. main.c calls load before the snapshot, and call for each call."""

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
from ._errors import PROJECT, frames, log_lost_exception, utf8
from ._json import encode
from ._strftime import strftime

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any

_COROUTINE = 0x80  # in the flags of a function's code
_STACK_BYTES = 4096  # that a caller gets

_functions: dict[str, Callable[..., object]] = {}
_random_state: object = None  # of module random while nobody has used it


def _adapt_random(run: Callable[[], None]) -> None:
    global _random_state
    _claviger.ignore_random(True)  # each call seeds the generator again
    try:
        run()
    finally:
        _claviger.ignore_random(False)
    _random_state = sys.modules["random"].getstate()


def _adapt_asyncio(run: Callable[[], None]) -> None:
    run()
    __import__("claviger._loop")


def _adapt_logging(run: Callable[[], None]) -> None:
    run()
    import logging

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            write = (_claviger.log_debug, _claviger.log_info, _claviger.log_warn, _claviger.log_error)
            write[min(max(record.levelno // 10 - 1, 0), 3)](utf8(self.format(record)))

    default, configure = Handler(), logging.basicConfig

    def basic_config(**options: Any) -> None:
        logging.root.removeHandler(default)  # basicConfig does nothing while there is a handler
        if options.keys().isdisjoint(("filename", "handlers", "stream")):
            options["handlers"] = [Handler()]
        configure(**options)

    logging.basicConfig = basic_config
    logging.root.addHandler(default)
    logging.root.setLevel(logging.INFO)


def _adapt_ssl(run: Callable[[], None]) -> None:
    raise ModuleNotFoundError("No module named '_ssl', because " + _sockets.ADVICE, name="_ssl")


def _adapt_zoneinfo(common: Any) -> None:
    load = common.load_tzdata

    def load_tzdata(key: str) -> object:
        if PathFinder.find_spec("tzdata") is None:
            raise common.ZoneInfoNotFoundError(f"No time zone found with key {key}: install the package tzdata into the folder packages")
        return load(key)

    common.load_tzdata = load_tzdata


class _Adapter:
    """Adapts some modules when they are imported. Projects that do not use them have smaller snapshots."""

    modules = {"asyncio": _adapt_asyncio, "logging": _adapt_logging, "random": _adapt_random, "ssl": _adapt_ssl}
    afterwards = {
        "http.client": _sockets.adapt_http_client, "socket": _sockets.adapt_socket, "urllib3.connectionpool": _sockets.adapt_urllib3,
        "zoneinfo._common": _adapt_zoneinfo,
    }

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec: Any = PathFinder.find_spec(name, path) if name in self.modules or name in self.afterwards else None
        if spec is None or spec.origin is None or spec.origin.startswith(PROJECT) and not name.startswith("urllib3."):
            return None
        execute = spec.loader.exec_module
        if name in self.modules:
            spec.loader.exec_module = lambda module: self.modules[name](lambda: execute(module))
        else:
            spec.loader.exec_module = lambda module: (execute(module), self.afterwards[name](module))
        return spec  # type: ignore[no-any-return]


def _exports(module: ModuleType) -> dict[str, Callable[..., object]]:
    """Returns the functions that __all__ names. Without it, they are those that the module defines without a leading underscore."""
    if (names := getattr(module, "__all__", None)) is None:
        names = [name for name, value in vars(module).items() if name[0] != "_" and getattr(value, "__module__", None) == module.__name__]
    return {name: value for name in names if callable(value := getattr(module, name)) and not isinstance(value, type)}


def _load() -> list[str]:
    global _random_state
    folder, file = os.path.split(PROJECT + os.environ["CLAVIGER_ENTRY"])
    os.chdir(PROJECT)
    sys.path[:0] = dict.fromkeys([folder, PROJECT.rstrip("/")])
    sys.path.append(PROJECT + "packages")
    sys.meta_path.insert(0, _Adapter())
    time.strftime = strftime  # type: ignore[assignment]
    # The caller gets the log. So what Python logs by itself must not quote the source.
    warnings.formatwarning = _format_warning
    sys.unraisablehook = lambda lost: log_lost_exception("Exception ignored", lost.exc_value)
    module = __import__(file.removesuffix(".py"))
    if getattr(module, "__file__", None) != f"{folder}/{file}":
        raise ImportError(f"{file} has the name of another module: rename it")
    _functions.update(_exports(module))
    if not _functions:
        raise ImportError(f"{file} defines no function that can be called")
    if any(getattr(getattr(f, "__code__", None), "co_flags", 0) & _COROUTINE for f in _functions.values()):
        __import__("asyncio")
    if _random_state is not None and _random_state != sys.modules["random"].getstate():
        # A module has drawn numbers. Now the engine notices that, and loads the project again for each call.
        os.urandom(1)
        _random_state = None
    gc.collect()
    gc.freeze()  # the collector skips the snapshot's objects
    return list(_functions)


def _call() -> object:
    if _random_state is not None:
        sys.modules["random"].seed(int.from_bytes(os.urandom(32)))
    result = _functions[_claviger.function_name().decode()](*json.loads(_claviger.input()))
    if isinstance(result, CoroutineType):
        import asyncio

        return asyncio.run(result)
    return result


def _format_warning(message: Warning | str, category: type[Warning], filename: str, lineno: int, line: str | None = None) -> str:
    return f"{filename.removeprefix(PROJECT)}:{lineno}: {category.__name__}: {message}\n"


def _throw(e: BaseException) -> None:
    while isinstance(e, BaseExceptionGroup):  # the message of a group only counts its members
        e = e.exceptions[0]
    stack, effect = frames(e), e
    for _ in range(3):
        cause = effect.__cause__ or (None if effect.__suppress_context__ else effect.__context__)
        if cause is None:
            break
        # The function has caught the cause, so its message is not meant for the caller. It often quotes data.
        stack, effect = f"{frames(cause)}{type(cause).__name__}\nThis led to:\n{stack}", cause
    _claviger.throw(utf8(type(e).__name__), utf8(str(e)[:4096]), utf8(stack)[-_STACK_BYTES:].decode(errors="ignore").encode())


def _answer(step: Callable[[], object]) -> bytes | None:
    try:
        return encode(step())
    except BaseException as e:
        _throw(e)
        return None


def load() -> bytes | None:
    return _answer(_load)


def call() -> bytes | None:
    return _answer(_call)
