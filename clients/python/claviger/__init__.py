"""Sealing, states and key pairs through the Claviger agent. See docs/reference/packages.md.

Confidential functions import another module of this name, which is part of their interpreter.
"""

from ._agent import Error
from ._keys import Keys
from ._store import File, Store

__all__ = ["Error", "File", "Keys", "Store"]
