import json
import sys

TYPE_CHECKING = False  # module typing would make every snapshot larger
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def _plain(value: object) -> object:
    """Gives a value a form in JSON. An instance of a class exists only if its module was imported."""
    if isinstance(value, (set, frozenset)):
        return list(value)
    if isinstance(value, BaseException):
        return {"name": type(value).__name__, "message": str(value)}
    if (m := sys.modules.get("dataclasses")) and m.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in m.fields(value)}
    for module, name, convert in _CLASSES:
        if (m := sys.modules.get(module)) and isinstance(value, getattr(m, name)):
            return convert(value)
    raise TypeError(f"a value of type {type(value).__name__} has no form in JSON")


_CLASSES: "list[tuple[str, str, Callable[[Any], object]]]" = [
    ("claviger", "Response", lambda r: {"status": r.status, "headers": list(r.headers.items()), "body": r.text()}),
    ("datetime", "date", lambda d: d.isoformat()),
    ("datetime", "time", lambda t: t.isoformat()),
    ("decimal", "Decimal", str),
    ("enum", "Enum", lambda e: e.value),
    ("uuid", "UUID", str),
]

_encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain)


def encode(value: object) -> bytes:
    # Half of a surrogate pair becomes an escape, which JSON allows.
    return _encoder.encode(value).encode(errors="backslashreplace")
