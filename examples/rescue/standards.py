"""The parts of public standards that rescue.py needs and `cryptography` 38 lacks.

Nothing here is specific to Claviger. The code does not run in constant time,
so use it only on a computer without a network.
"""

import base64
import hashlib
import hmac
import io
import re
from contextlib import suppress
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import x25519
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

# CBOR (RFC 8949): unsigned integers, byte strings, texts and arrays.


def cbor_head(major: int, number: int) -> bytes:
    if number < 24:
        return bytes([major << 5 | number])
    width = next(w for w in range(4) if number < 1 << (8 << w))
    return bytes([major << 5 | 24 + width]) + number.to_bytes(1 << width)


def cbor_encode(item: Any) -> bytes:
    if isinstance(item, int):
        return cbor_head(0, item)
    if isinstance(item, bytes):
        return cbor_head(2, len(item)) + item
    if isinstance(item, str):
        return cbor_head(3, len(item.encode())) + item.encode()
    return cbor_head(4, len(item)) + b"".join(map(cbor_encode, item))


def cbor_read(stream: io.BytesIO, depth: int) -> Any:
    head = stream.read(1)
    if not head or head[0] & 31 > 27 or depth > 8:
        raise ValueError("malformed CBOR")
    major, number = divmod(head[0], 32)
    if number >= 24:
        number = int.from_bytes(stream.read(1 << number - 24))
    if major == 0:
        return number
    if major not in (2, 3, 4) or number > len(stream.getvalue()):
        raise ValueError("malformed CBOR")
    if major == 4:
        return [cbor_read(stream, depth + 1) for _ in range(number)]
    content = stream.read(number)
    return content if major == 2 else content.decode()


def cbor_decode(data: bytes) -> Any:
    """Decode one item. Encoding it again detects missing and trailing bytes."""
    item = cbor_read(io.BytesIO(data), 0)
    if cbor_encode(item) != data:
        raise ValueError("malformed CBOR")
    return item


# ML-KEM-768 (FIPS 203): key generation and decapsulation.

Poly = list[int]
Q = 3329
ZETAS = [pow(17, int(f"{i:07b}"[::-1], 2), Q) for i in range(128)]
GAMMAS = [17 * zeta * zeta % Q for zeta in ZETAS]


def unpack(data: bytes, bits: int) -> Poly:
    number = int.from_bytes(data, "little")
    return [number >> i & (1 << bits) - 1 for i in range(0, 8 * len(data), bits)]


def pack(poly: Poly, bits: int) -> bytes:
    number = sum(c << bits * i for i, c in enumerate(poly))
    return number.to_bytes(32 * bits, "little")


def compress(poly: Poly, bits: int) -> bytes:
    return pack([((c << bits) + Q // 2) // Q % (1 << bits) for c in poly], bits)


def decompress(data: bytes, bits: int) -> Poly:
    return [(c * Q + (1 << bits - 1)) >> bits for c in unpack(data, bits)]


def add(*polys: Poly) -> Poly:
    return [sum(column) % Q for column in zip(*polys, strict=True)]


def ntt(poly: Poly) -> Poly:
    f = list(poly)
    zetas = iter(ZETAS[1:])
    for size in (128, 64, 32, 16, 8, 4, 2):
        for start in range(0, 256, 2 * size):
            zeta = next(zetas)
            for j in range(start, start + size):
                t = zeta * f[j + size]
                f[j + size] = (f[j] - t) % Q
                f[j] = (f[j] + t) % Q
    return f


def inverse_ntt(poly: Poly) -> Poly:
    f = list(poly)
    zetas = reversed(ZETAS)
    for size in (2, 4, 8, 16, 32, 64, 128):
        for start in range(0, 256, 2 * size):
            zeta = next(zetas)
            for j in range(start, start + size):
                t = f[j]
                f[j] = (t + f[j + size]) % Q
                f[j + size] = zeta * (f[j + size] - t) % Q
    return [c * 3303 % Q for c in f]


def dot(left: list[Poly], right: list[Poly]) -> Poly:
    """Return the inner product of two vectors in the NTT domain."""
    h = [0] * 256
    for f, g in zip(left, right, strict=True):
        for i in range(0, 256, 2):
            h[i] += f[i] * g[i] + f[i + 1] * g[i + 1] * GAMMAS[i // 2]
            h[i + 1] += f[i] * g[i + 1] + f[i + 1] * g[i]
    return [c % Q for c in h]


def uniform(seed: bytes) -> Poly:
    # The chance that 840 bytes give too few coefficients is below 2^-256.
    return [c for c in unpack(hashlib.shake_128(seed).digest(840), 12) if c < Q][:256]


def noise(seed: bytes, number: int) -> Poly:
    nibbles = unpack(hashlib.shake_256(seed + bytes([number])).digest(128), 4)
    return [((n & 3).bit_count() - (n >> 2).bit_count()) % Q for n in nibbles]


class MLKEM768:
    def __init__(self, d: bytes, z: bytes) -> None:
        seeds = hashlib.sha3_512(d + b"\x03").digest()
        rho = seeds[:32]
        sigma = seeds[32:]
        self.z = z
        self.a = [[uniform(rho + bytes([j, i])) for j in range(3)] for i in range(3)]
        self.s = [ntt(noise(sigma, i)) for i in range(3)]
        errors = [ntt(noise(sigma, 3 + i)) for i in range(3)]
        self.t = [add(dot(self.a[i], self.s), errors[i]) for i in range(3)]
        self.public = b"".join(pack(poly, 12) for poly in self.t) + rho

    def encrypt(self, message: bytes, seed: bytes) -> bytes:
        y = [ntt(noise(seed, i)) for i in range(3)]
        ciphertext = b""
        for i in range(3):
            u = inverse_ntt(dot([row[i] for row in self.a], y))
            ciphertext += compress(add(u, noise(seed, 3 + i)), 10)
        v = add(inverse_ntt(dot(self.t, y)), noise(seed, 6), decompress(message, 1))
        return ciphertext + compress(v, 4)

    def decapsulate(self, ciphertext: bytes) -> bytes:
        u = [ntt(decompress(ciphertext[i : i + 320], 10)) for i in (0, 320, 640)]
        mask = [-c for c in inverse_ntt(dot(self.s, u))]
        message = compress(add(decompress(ciphertext[960:], 4), mask), 1)
        seeds = hashlib.sha3_512(message + hashlib.sha3_256(self.public).digest())
        if self.encrypt(message, seeds.digest()[32:]) == ciphertext:
            return seeds.digest()[:32]
        return hashlib.shake_256(self.z + ciphertext).digest(32)


# HPKE (RFC 9180) with HKDF-SHA256, and the KEM MLKEM768-X25519.

AES_256_GCM = 2
CHACHA20_POLY1305 = 3
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def labeled_extract(suite: bytes, salt: bytes, label: bytes, ikm: bytes) -> bytes:
    return hmac.digest(salt, b"HPKE-v1" + suite + label + ikm, "sha256")


def labeled_expand(suite: bytes, prk: bytes, label: bytes, size: int) -> bytes:
    """LabeledExpand, whose info the caller has appended to the label."""
    info = size.to_bytes(2) + b"HPKE-v1" + suite + label
    return HKDFExpand(hashes.SHA256(), size, info).derive(prk)


def derive_x25519(ikm: bytes) -> bytes:
    prk = labeled_extract(b"KEM\x00\x20", b"", b"dkp_prk", ikm)
    key = labeled_expand(b"KEM\x00\x20", prk, b"sk", 32)
    return bytes([key[0] & 248]) + key[1:31] + bytes([key[31] & 127 | 64])


def derive_p256(ikm: bytes) -> bytes:
    prk = labeled_extract(b"KEM\x00\x10", b"", b"dkp_prk", ikm)
    labels = (b"candidate" + bytes([i]) for i in range(256))
    keys = (labeled_expand(b"KEM\x00\x10", prk, label, 32) for label in labels)
    return next(key for key in keys if 0 < int.from_bytes(key) < P256_ORDER)


def derive_xwing(ikm: bytes) -> bytes:
    suffix = b"HPKE-v1KEM\x64\x7a\x00\x0dDeriveKeyPair\x00\x20"
    return hashlib.shake_256(ikm + suffix).digest(32)


class XWing:
    def __init__(self, private: bytes) -> None:
        seeds = hashlib.shake_256(private).digest(96)
        self.mlkem = MLKEM768(seeds[:32], seeds[32:64])
        self.x = x25519.X25519PrivateKey.from_private_bytes(seeds[64:])
        self.point = self.x.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
        self.public = self.mlkem.public + self.point

    def decapsulate(self, enc: bytes) -> bytes:
        peer = x25519.X25519PublicKey.from_public_bytes(enc[1088:])
        secrets = self.mlkem.decapsulate(enc[:1088]) + self.x.exchange(peer)
        label = bytes.fromhex("5c2e2f2f5e5c")
        return hashlib.sha3_256(secrets + enc[1088:] + self.point + label).digest()

    def open(self, aead: int, info: bytes, message: bytes) -> bytes:
        """Open enc and its ciphertext in base mode, or raise ValueError or InvalidTag."""
        suite = b"HPKE\x64\x7a\x00\x01" + aead.to_bytes(2)
        context = b"\x00" + labeled_extract(suite, b"", b"psk_id_hash", b"")
        context += labeled_extract(suite, b"", b"info_hash", info)
        secret = labeled_extract(suite, self.decapsulate(message[:1120]), b"secret", b"")
        key = labeled_expand(suite, secret, b"key" + context, 32)
        nonce = labeled_expand(suite, secret, b"base_nonce" + context, 12)
        cipher = AESGCM(key) if aead == AES_256_GCM else ChaCha20Poly1305(key)
        return cipher.decrypt(nonce, message[1120:], None)


# age (https://age-encryption.org/v1): identities, and small post-quantum files.

BECH32 = "QPZRY9X8GF2TVDW0S3JN54KHCE6MUA7L"
BECH32_GENERATOR = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)


def age_identity(key: bytes, prefix: str = "AGE-SECRET-KEY-") -> str:
    """Write a key of 32 bytes in Bech32."""
    digits = [int.from_bytes(key) << 4 >> shift & 31 for shift in range(255, -1, -5)]
    low = prefix.lower().encode()
    check = 1
    for value in [c >> 5 for c in low] + [0] + [c & 31 for c in low] + digits + [0] * 6:
        top = check >> 25
        check = (check & 0x1FFFFFF) << 5 ^ value
        for i, generator in enumerate(BECH32_GENERATOR):
            check ^= generator * (top >> i & 1)
    digits += [(check ^ 1) >> shift & 31 for shift in range(25, -1, -5)]
    return prefix + "1" + "".join(BECH32[digit] for digit in digits)


def age_parse_identity(text: str) -> XWing:
    found = re.search(f"^AGE-SECRET-KEY-PQ-1([{BECH32}]{{52}}).{{6}}", text, re.MULTILINE)
    if not found:
        raise ValueError("it has no post-quantum age identity")
    number = int("".join(f"{BECH32.index(c):05b}" for c in found[1]), 2)
    key = (number >> 4).to_bytes(32)
    if age_identity(key, "AGE-SECRET-KEY-PQ-") != found[0]:
        raise ValueError("the identity is damaged")
    return XWing(key)


class AgeFile:
    """A binary age file. Methods raise ValueError or InvalidTag if it is malformed or damaged."""

    def __init__(self, binary: bytes) -> None:
        stanza = rb"-> ([ -~]+)\n((?:[A-Za-z0-9+/]{64}\n)*[A-Za-z0-9+/]{0,63})\n"
        found = re.match(rb"(?P<header>age-encryption\.org/v1\n(?:%s)+---) (?P<mac>\S{43})\n" % stanza, binary)
        if not found:
            raise ValueError("not a binary age file")
        self.header, self.mac = found["header"], age_base64(found["mac"])
        self.stanzas = [(line.split(), age_base64(body)) for line, body in re.findall(stanza, self.header)]
        self.payload = memoryview(binary)[found.end() :]

    def recipients(self, kind: bytes) -> list[tuple[bytes, bytes]]:
        """Return the argument and the body of each stanza of one kind."""
        return [(age_base64(words[1]), body) for words, body in self.stanzas if len(words) == 2 and words[0] == kind]

    def unwrap_x25519(self, scalar: bytes) -> bytes | None:
        """Return the file key, or None if the file is for other identities."""
        private = x25519.X25519PrivateKey.from_private_bytes(scalar)
        public = private.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
        for share, body in self.recipients(b"X25519"):
            shared = private.exchange(x25519.X25519PublicKey.from_public_bytes(share))
            key = age_hkdf(shared, share + public, b"age-encryption.org/v1/X25519")
            with suppress(InvalidTag):
                return ChaCha20Poly1305(key).decrypt(bytes(12), body, None)
        return None

    def open(self, file_key: bytes) -> bytes:
        if hmac.digest(age_hkdf(file_key, b"", b"header"), self.header, "sha256") != self.mac:
            raise ValueError("the age header is damaged")
        cipher = ChaCha20Poly1305(age_hkdf(file_key, bytes(self.payload[:16]), b"payload"))
        body, size = self.payload[16:], 65536 + 16
        chunks = []
        for number, start in enumerate(range(0, len(body) or 1, size)):
            nonce = number.to_bytes(11) + bytes([start + size >= len(body)])
            chunks.append(cipher.decrypt(nonce, bytes(body[start : start + size]), None))
        return b"".join(chunks)


def age_base64(text: bytes) -> bytes:
    return base64.b64decode(text + b"==")


def age_hkdf(key: bytes, salt: bytes, info: bytes) -> bytes:
    return HKDFExpand(hashes.SHA256(), 32, info).derive(hmac.digest(salt, key, "sha256"))


def age_decrypt(identity: XWing, armored: bytes) -> bytes:
    """Decrypt a file of one post-quantum recipient, or raise ValueError or InvalidTag."""
    file = AgeFile(base64.b64decode(b"".join(armored.strip().splitlines()[1:-1])))
    [(enc, body)] = file.recipients(b"mlkem768x25519")
    return file.open(identity.open(CHACHA20_POLY1305, b"age-encryption.org/mlkem768x25519", enc + body))
