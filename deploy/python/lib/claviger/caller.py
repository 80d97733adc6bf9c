"""The origin of the call."""

import _claviger


def name() -> str | None:
    """Returns the name of the caller's key in project.yaml, or None."""
    return (_claviger.caller() or b"").decode() or None


def schedule() -> str | None:
    """Returns the schedule that runs the function, or None."""
    return (_claviger.schedule() or b"").decode() or None
