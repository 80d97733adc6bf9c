import json
import sys
from collections.abc import Iterator, Mapping, Sequence, Set, ValuesView

from ._env import Env

TYPE_CHECKING = False  # module typing would make every snapshot larger
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def _plain(value: object) -> object:
    """Gives a value a form in JSON. An instance of a class exists only if its module was imported."""
    if isinstance(value, (Set, Sequence, ValuesView)) and not isinstance(value, (bytes, bytearray, memoryview)):
        return list(value)
    if isinstance(value, BaseException):
        return {"name": type(value).__name__, "message": str(value)}
    if (m := sys.modules.get("dataclasses")) and m.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in m.fields(value)}
    for module, name, convert in _CLASSES:
        if (m := sys.modules.get(module)) and isinstance(value, getattr(m, name)):
            return convert(value)
    if isinstance(value, Mapping) and not isinstance(value, Env):  # a slip must not give all secrets away
        return dict(value)
    raise TypeError(f"a value of type {type(value).__name__} has no form in JSON")


_CLASSES: "list[tuple[str, str, Callable[[Any], object]]]" = [
    ("claviger", "Response", lambda r: {"status": r.status, "headers": list(r.headers.items()), "body": r.text()}),
    ("datetime", "date", lambda d: d.isoformat()),
    ("datetime", "time", lambda t: t.isoformat()),
    ("datetime", "timedelta", lambda t: t.total_seconds()),
    ("decimal", "Decimal", str),
    ("enum", "Enum", lambda e: e.value),
    ("pathlib", "PurePath", str),
    ("uuid", "UUID", str),
]

_encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain)


def _convert_key(key: object) -> object:
    plain = key if isinstance(key, tuple) else _convert(key)
    if isinstance(plain, (dict, list, tuple)):
        raise TypeError(f"a key of type {type(key).__name__} has no form in JSON")
    return plain


def _convert(value: object) -> object:
    """Converts what the encoder cannot: keys of other types, and iterators, which can be read only once."""
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, dict):
        return {_convert_key(key): _convert(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, Iterator)):
        return [_convert(item) for item in value]
    return _convert(_plain(value))


def encode(value: object) -> bytes:
    try:
        text = _encoder.encode(value)
    except TypeError:
        text = None
    # Half of a surrogate pair becomes an escape, which JSON allows.
    return (text or _encoder.encode(_convert(value))).encode(errors="backslashreplace")
