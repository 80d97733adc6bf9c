"""Tells a function who or what has started the current call."""

import _claviger


def name() -> str | None:
    """Returns the name that project.yaml gives to the caller's API key, or None."""
    return (_claviger.caller() or b"").decode() or None


def schedule() -> str | None:
    """Returns the schedule that has started this call, or None."""
    return (_claviger.schedule() or b"").decode() or None
