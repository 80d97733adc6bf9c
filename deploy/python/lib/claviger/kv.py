"""The project's data. A call is one transaction: if the function raises, nothing is kept.

A key has 1 to 1024 bytes, and a value up to 1 MiB. An entry with ttl or expires is gone after so many seconds, or at that time.
"""

from __future__ import annotations

import json
import math
import time

import _claviger

from ._json import encode

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from datetime import datetime, timedelta
    from typing import Any, overload

_PAGE = 1000


if TYPE_CHECKING:
    @overload
    def get_bytes(key: str) -> bytes | None: ...
    @overload
    def get_bytes[T](key: str, default: T) -> bytes | T: ...


def get_bytes(key: str, default: object = None) -> object:
    """Returns a value, or the default."""
    value = _claviger.kv_get(key)
    return default if value is None else value


if TYPE_CHECKING:
    @overload
    def get(key: str) -> str | None: ...
    @overload
    def get[T](key: str, default: T) -> str | T: ...


def get(key: str, default: object = None) -> object:
    """Returns a value as text, or the default."""
    value = get_bytes(key)
    return default if value is None else value.decode()


def get_json(key: str, default: Any = None) -> Any:
    """Returns a value that is JSON."""
    value = get_bytes(key)
    return default if value is None else json.loads(value)


def put(key: str, value: str | bytes | bytearray | memoryview, *, if_absent: bool = False, ttl: float | timedelta | None = None,
        expires: datetime | None = None) -> bool:
    """Stores a value, and reports whether it did."""
    if isinstance(value, (bytearray, memoryview)):
        value = bytes(value)
    if not isinstance(value, (str, bytes)):
        raise TypeError(f"kv.put takes str or bytes, not {type(value).__name__}; kv.put_json takes other values")
    if ttl is not None and hasattr(ttl, "total_seconds"):
        ttl = ttl.total_seconds()
    if expires is not None and not hasattr(expires, "timestamp"):
        raise TypeError(f"expires takes a datetime, not {type(expires).__name__}")
    if ttl is not None and (expires is not None or not 0 < ttl <= 1e11):
        raise ValueError("kv.put takes either a ttl above 0 seconds, or expires")
    until = time.time() + ttl if ttl is not None else expires.timestamp() if expires is not None else None
    if if_absent and get_bytes(key) is not None:
        return False
    if until is None:
        _claviger.kv_put(key, value)
    else:
        _claviger.kv_put_until(key, value, math.ceil(until * 1000))
    return True


def put_json(key: str, value: object, *, if_absent: bool = False, ttl: float | timedelta | None = None, expires: datetime | None = None) -> bool:
    """Stores a value as JSON, and reports whether it did."""
    return put(key, encode(value), if_absent=if_absent, ttl=ttl, expires=expires)


def delete(key: str) -> None:
    """Deletes an entry, if there is one."""
    _claviger.kv_delete(key)


def update(key: str, change: Callable[[Any], Any], *, ttl: float | timedelta | None = None, expires: datetime | None = None) -> Any:
    """Replaces a JSON value with change(value), and returns it. None stands for no entry, in both directions."""
    value = change(get_json(key))
    if value is None:
        delete(key)
    else:
        put_json(key, value, ttl=ttl, expires=expires)
    return value


def increment(key: str, by: float = 1, *, ttl: float | timedelta | None = None, expires: datetime | None = None) -> Any:
    """Adds to a number, and returns the new number."""
    return update(key, lambda n: (0 if n is None else n) + by, ttl=ttl, expires=expires)


def keys(prefix: str = "", *, after: str = "") -> Iterator[str]:
    """Yields the keys that begin with prefix, in ascending order."""
    while True:
        page = json.loads(_claviger.kv_list(prefix, after, _PAGE))
        yield from page
        if len(page) < _PAGE:
            return
        after = page[-1]


def release(code_hash: str, prefix: str = "") -> None:
    """Lets the code with that hash take over the keys that begin with prefix."""
    _claviger.kv_release(code_hash.lower(), prefix)
