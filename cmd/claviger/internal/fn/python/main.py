"""A password manager as a confidential function.

Calls arrive sealed and kv is encrypted, so the machine's host sees neither a token nor an entry. A project can be open to anybody, so every
call shows a token. The first token claims the store. A call is a transaction: if it raises, nothing of it is kept.
"""

import hashlib
import hmac

from claviger import kv


def _check(token: str) -> None:
    if not isinstance(token, str) or len(token) < 8:
        raise TypeError("the token needs at least 8 characters")
    have = hashlib.sha256(token.encode()).digest()
    want = kv.get_bytes("token")
    if want is None:
        kv.put("token", have)
    elif not hmac.compare_digest(want, have):
        raise PermissionError("wrong token")


def _key(site: str) -> str:
    if not isinstance(site, str) or not 0 < len(site) <= 256:
        raise TypeError("a site has 1 to 256 characters")
    return "entry/" + site


def add(token: str, site: str, user: str, password: str) -> dict[str, str]:
    _check(token)
    kv.put_json(_key(site), {"user": user, "password": password})
    return {"stored": site}


def get(token: str, site: str) -> object:
    _check(token)
    return kv.get_json(_key(site))


def sites(token: str) -> list[str]:
    _check(token)
    return [key.removeprefix("entry/") for key in kv.keys("entry/")]


def remove(token: str, site: str) -> dict[str, str]:
    _check(token)
    kv.delete(_key(site))
    return {"removed": site}
