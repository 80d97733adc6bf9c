"""Keys that the cluster derives. They are the same on every machine, and JavaScript gets the same ones."""

import _claviger


def project(version: int | None = None) -> bytes:
    """Returns the key that all code of the project gets, or one version of it."""
    return _claviger.project_key() if version is None else _claviger.project_key_at(version)


def newest_version() -> int:
    """Returns the newest version of the project's key."""
    return _claviger.key_version()


def code() -> bytes:
    """Returns a key that only this code hash gets."""
    return _claviger.code_key()
