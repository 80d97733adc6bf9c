"""Stands in for the example's databases. Reading a note takes the same volume, the same key and the same password."""

import itertools
import os
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

NONCE_SIZE = 12

keys = Path(os.environ["CLAVIGER_KEYS"])
cipher = AESGCM((keys / "disk.key").read_bytes())
password = (keys / "password").read_bytes()
table = Path(os.environ["VOLUME"]) / "notes"
visits = itertools.count(1)


def read_notes(file: Path, key: AESGCM) -> list[bytes]:
    rows = [bytes.fromhex(line) for line in file.read_text().split()]
    return [key.decrypt(row[:NONCE_SIZE], row[NONCE_SIZE:], password) for row in rows]


def query(_: str, *new_notes: bytes) -> list[bytes]:
    with table.open("a") as file:
        for note in new_notes:
            nonce = os.urandom(NONCE_SIZE)
            print((nonce + cipher.encrypt(nonce, note, password)).hex(), file=file)
    return read_notes(table, cipher)


def count_visit() -> int:
    return next(visits)


if "PREVIOUS" in os.environ and not table.exists():
    query("", *read_notes(Path(os.environ["PREVIOUS"]) / "notes", AESGCM((keys / "previous.key").read_bytes())))
