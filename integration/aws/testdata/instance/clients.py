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


def query(_: str, *new_notes: bytes) -> list[bytes]:
    with table.open("a") as file:
        for note in new_notes:
            nonce = os.urandom(NONCE_SIZE)
            print((nonce + cipher.encrypt(nonce, note, password)).hex(), file=file)
    rows = [bytes.fromhex(line) for line in table.read_text().split()]
    return [cipher.decrypt(row[:NONCE_SIZE], row[NONCE_SIZE:], password) for row in rows]


def count_visit() -> int:
    return next(visits)
