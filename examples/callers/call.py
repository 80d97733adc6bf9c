import json
import socket
from http.client import HTTPConnection
from pathlib import Path
from typing import Any


def call(function: str, *args: object) -> Any:
    token = Path("passwords/proxy.token").read_text()
    proxy = HTTPConnection("localhost")
    proxy.sock = socket.socket(socket.AF_UNIX)
    proxy.sock.connect("passwords/proxy.sock")
    proxy.request("POST", f"/call/{function}", json.dumps(args), {"Claviger-Token": token})
    with proxy.getresponse() as response:
        answer = json.load(response)
    proxy.close()
    if response.status != 200:
        raise RuntimeError(f"{answer['outcome']}: {answer['detail']}")
    return answer["value"]


print(call("get", "my long token", "example.org")["password"])
