"""The API for confidential functions. It works only during a call, and not while the project's modules are being imported."""

from _claviger import HostError

from . import caller, keys, kv
from ._env import env
from ._fetch import Response, fetch, fetch_async

__all__ = ["HostError", "Response", "caller", "env", "fetch", "fetch_async", "keys", "kv"]
