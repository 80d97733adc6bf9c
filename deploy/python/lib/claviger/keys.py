"""Keys that the cluster derives for a project. They are the same on every machine, and in Python and JavaScript."""

import _claviger


def project(version: int | None = None) -> bytes:
    """Returns the project's key, which does not depend on the project's code. With version, it returns that version of the key."""
    return _claviger.project_key() if version is None else _claviger.project_key_at(version)


def newest_version() -> int:
    """Returns the number of the newest version of the project's key."""
    return _claviger.key_version()


def code() -> bytes:
    """Returns a key that only code with the current code hash can obtain."""
    return _claviger.code_key()
