"""Gives functions access to the project's secrets."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping

import _claviger

TYPE_CHECKING = False  # importing the module typing would make every snapshot larger
if TYPE_CHECKING:
    from typing import overload


class Env(Mapping[str, str]):
    """The project's secrets, by name. They are kept out of os.environ, where any library could read them."""

    __hash__ = object.__hash__  # a Mapping is not hashable by default

    def names(self) -> list[str]:
        return list(json.loads(_claviger.secret_names()))

    if TYPE_CHECKING:
        @overload
        def get_bytes(self, name: str) -> bytes | None: ...
        @overload
        def get_bytes[T](self, name: str, default: T) -> bytes | T: ...

    def get_bytes(self, name: str, default: object = None) -> object:
        value = _claviger.config_get(name)
        return default if value is None else value

    def __getitem__(self, name: str) -> str:
        value = self.get_bytes(name)
        if value is None:
            raise KeyError(name)
        return value.decode(errors="surrogateescape")  # as os.environ does

    def __iter__(self) -> Iterator[str]:
        return iter(self.names())

    def __len__(self) -> int:
        return len(self.names())

    def copy(self) -> dict[str, str]:
        return dict(self)


env = Env()
