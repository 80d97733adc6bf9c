"""What a confidential function can use. All of it works inside functions, and none of it while modules are imported."""

from _claviger import HostError

from . import caller, keys, kv
from ._env import env
from ._fetch import Response, fetch, fetch_async

__all__ = ["HostError", "Response", "caller", "env", "fetch", "fetch_async", "keys", "kv"]
