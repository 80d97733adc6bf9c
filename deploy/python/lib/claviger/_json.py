"""Encodes values as JSON, including common types that the module json refuses."""

import json
import sys
from collections.abc import Iterator, Mapping, Sequence, Set, ValuesView

from ._env import Env

TYPE_CHECKING = False  # importing the module typing would make every snapshot larger
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def _simplify(value: object) -> object:
    """Converts a value that the module json cannot encode to a simpler one, or raises TypeError."""
    if isinstance(value, (Set, Sequence, ValuesView)) and not isinstance(value, (bytes, bytearray, memoryview)):
        return list(value)
    if isinstance(value, BaseException):
        return {"name": type(value).__name__, "message": str(value)}

    # An instance of a class can exist only if its module has been imported, so this function need not import any.
    dataclasses = sys.modules.get("dataclasses")
    if dataclasses and dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    for module_name, class_name, convert in _CONVERTERS:
        module = sys.modules.get(module_name)
        if module and isinstance(value, getattr(module, class_name)):
            return convert(value)

    if isinstance(value, Mapping) and not isinstance(value, Env):  # returning env by mistake must not reveal all secrets
        return dict(value)
    raise TypeError(f"a value of type {type(value).__name__} has no form in JSON")


# Each entry has the name of a module, the name of a class in it, and the function that converts instances of that class.
_CONVERTERS: "list[tuple[str, str, Callable[[Any], object]]]" = [
    ("claviger", "Response", lambda r: {"status": r.status, "headers": list(r.headers.items()), "body": r.text()}),
    ("datetime", "date", lambda d: d.isoformat()),
    ("datetime", "time", lambda t: t.isoformat()),
    ("datetime", "timedelta", lambda t: t.total_seconds()),
    ("decimal", "Decimal", str),
    ("enum", "Enum", lambda e: e.value),
    ("pathlib", "PurePath", str),
    ("uuid", "UUID", str),
]

_encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_simplify)


def _convert_key(key: object) -> object:
    converted = key if isinstance(key, tuple) else _convert_deeply(key)
    if isinstance(converted, (dict, list, tuple)):
        raise TypeError(f"a key of type {type(key).__name__} has no form in JSON")
    return converted


def _convert_deeply(value: object) -> object:
    """Converts a value and everything in it, for the two cases that the encoder's hook does not cover.

    The hook never sees the keys of a dictionary. It also refuses iterators, which could not be read again if the first attempt failed.
    """
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, dict):
        return {_convert_key(key): _convert_deeply(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, Iterator)):
        return [_convert_deeply(item) for item in value]
    return _convert_deeply(_simplify(value))


def encode(value: object) -> bytes:
    """Returns the value as compact JSON in UTF-8."""
    try:
        text = _encoder.encode(value)
    except TypeError:
        text = None
    if text is None:  # outside the handler, so that the traceback of a second error does not show the first
        text = _encoder.encode(_convert_deeply(value))
    # An unpaired surrogate becomes an escape sequence, which JSON allows.
    return text.encode(errors="backslashreplace")
