import json

import _claviger


class Env:
    """The project's secrets, by name."""

    def names(self) -> list[str]:
        return list(json.loads(_claviger.secret_names()))

    def get_bytes(self, name: str) -> bytes | None:
        return _claviger.config_get(name)

    def get(self, name: str) -> str | None:
        value = self.get_bytes(name)
        return None if value is None else value.decode()

    def __getitem__(self, name: str) -> str:
        value = self.get(name)
        if value is None:
            raise KeyError(name)
        return value

    def __contains__(self, name: str) -> bool:
        return self.get_bytes(name) is not None


env = Env()
