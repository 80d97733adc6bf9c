"""Gives tests keys from a real agent and a simulated cluster. It needs Linux, and the program claviger on the PATH."""

import atexit
import functools
import os
import re
import secrets
import subprocess
import threading
from pathlib import Path

from . import Error, Keys

__all__ = ["keys"]

# cat ends with its input, so the cluster stops even if this process is killed.
_COMMAND = ["claviger", "dev", "--", "sh", "-c", 'echo "$CLAVIGER_AGENT $CLAVIGER_AGENT_TOKEN"; exec cat']
_starting = threading.Lock()


def keys() -> Keys:
    """Returns Keys with a new name, and so with new keys and empty states. The first call starts a cluster, which ends with this process."""
    name = "test-" + secrets.token_hex(8)
    if os.environ.get("CLAVIGER_DEV_KEY"):  # under 'claviger dev -- COMMAND'; any other agent could belong to a real cluster
        return Keys(name)
    with _starting:
        address, token = _start_agent()
    return Keys(name, address=address, token=token)


@functools.cache
def _start_agent() -> list[str]:
    try:
        dev = subprocess.Popen(_COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True)
    except OSError as cause:
        raise Error("unavailable", f"tests need the program claviger on the PATH: {cause}") from cause
    atexit.register(_stop_agent, dev, os.getpid())
    access = dev.stdout.readline().split() if dev.stdout else []
    if len(access) != 2:
        raise Error("unavailable", "'claviger dev -- COMMAND' has failed, and has written the cause to standard error")
    return access


def _stop_agent(dev: "subprocess.Popen[str]", owner: int) -> None:
    if os.getpid() == owner:
        with dev:
            dev.terminate()  # a forked worker may still hold the input open


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Makes pytest leave the folders of confidential functions to 'claviger fn test'. Their module claviger exists only there."""
    try:
        project = (collection_path / "project.yaml").read_bytes()
    except OSError:
        return None
    return True if re.search(rb"(?m)^entry:.*\.py\b", project) else None
