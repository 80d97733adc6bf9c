"""The project's key-value store. Each call is one transaction: if the function raises an exception, none of its changes are stored.

A key has 1 to 1024 bytes, and a value up to 1 MiB. An entry expires after ttl seconds, or at the time expires, if you give one of them.
"""

from __future__ import annotations

import json
import math
import time

import _claviger

from ._json import encode

TYPE_CHECKING = False  # importing the module typing would make every snapshot larger
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from datetime import datetime, timedelta
    from typing import Any, overload

_PAGE_SIZE = 1000  # how many keys one request to the host lists
_MAX_TTL_SECONDS = 1e11


if TYPE_CHECKING:
    @overload
    def get_bytes(key: str) -> bytes | None: ...
    @overload
    def get_bytes[T](key: str, default: T) -> bytes | T: ...


def get_bytes(key: str, default: object = None) -> object:
    """Returns the value of an entry, or default if there is none."""
    value = _claviger.kv_get(key)
    return default if value is None else value


if TYPE_CHECKING:
    @overload
    def get(key: str) -> str | None: ...
    @overload
    def get[T](key: str, default: T) -> str | T: ...


def get(key: str, default: object = None) -> object:
    """Returns the value of an entry as text, or default if there is none."""
    value = get_bytes(key)
    return default if value is None else value.decode()


def get_json(key: str, default: Any = None) -> Any:
    """Parses the value of an entry as JSON, or returns default if there is none."""
    value = get_bytes(key)
    return default if value is None else json.loads(value)


def _expiry_time(ttl: float | timedelta | None, expires: datetime | None) -> float | None:
    """Validates ttl and expires, and returns when the entry expires, in seconds since 1970. None means never."""
    # These checks use hasattr, so that this module need not import datetime.
    if ttl is not None and hasattr(ttl, "total_seconds"):
        ttl = ttl.total_seconds()
    if expires is not None and not hasattr(expires, "timestamp"):
        raise TypeError(f"expires takes a datetime, not {type(expires).__name__}")
    if ttl is None:
        return None if expires is None else expires.timestamp()
    if expires is not None or not 0 < ttl <= _MAX_TTL_SECONDS:
        raise ValueError("kv.put takes either a ttl above 0 seconds, or expires")
    return time.time() + ttl


def put(key: str, value: str | bytes | bytearray | memoryview, *, if_absent: bool = False, ttl: float | timedelta | None = None,
        expires: datetime | None = None) -> bool:
    """Stores a value, and reports whether it did. With if_absent, it keeps an existing entry and returns False."""
    if isinstance(value, (bytearray, memoryview)):
        value = bytes(value)
    if not isinstance(value, (str, bytes)):
        raise TypeError(f"kv.put takes str or bytes, not {type(value).__name__}; kv.put_json takes other values")
    expiry = _expiry_time(ttl, expires)

    if if_absent and get_bytes(key) is not None:
        return False
    if expiry is None:
        _claviger.kv_put(key, value)
    else:
        _claviger.kv_put_until(key, value, math.ceil(expiry * 1000))
    return True


def put_json(key: str, value: object, *, if_absent: bool = False, ttl: float | timedelta | None = None, expires: datetime | None = None) -> bool:
    """Works like put, but stores the value as JSON."""
    return put(key, encode(value), if_absent=if_absent, ttl=ttl, expires=expires)


def delete(key: str) -> None:
    """Deletes an entry, if there is one."""
    _claviger.kv_delete(key)


def update(key: str, change: Callable[[Any], Any], *, ttl: float | timedelta | None = None, expires: datetime | None = None) -> Any:
    """Replaces a JSON value with change(value), and returns the new value. change gets None for a missing entry, and returns None to delete it."""
    value = change(get_json(key))
    if value is None:
        delete(key)
    else:
        put_json(key, value, ttl=ttl, expires=expires)
    return value


def increment(key: str, by: float = 1, *, ttl: float | timedelta | None = None, expires: datetime | None = None) -> Any:
    """Adds to a stored number, and returns the sum. A missing entry counts as 0."""
    return update(key, lambda n: (0 if n is None else n) + by, ttl=ttl, expires=expires)


def keys(prefix: str = "", *, after: str = "") -> Iterator[str]:
    """Yields the keys that begin with prefix and sort after the key after, in ascending order."""
    while True:
        page = json.loads(_claviger.kv_list(prefix, after, _PAGE_SIZE))
        yield from page
        if len(page) < _PAGE_SIZE:
            return
        after = page[-1]


def release(code_hash: str, prefix: str = "") -> None:
    """Allows the code with this hash to inherit the entries whose keys begin with prefix."""
    _claviger.kv_release(code_hash.lower(), prefix)
