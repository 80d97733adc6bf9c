import json
from http.client import HTTPConnection
from pathlib import Path
from typing import Any


def call(function: str, *args: object) -> Any:
    token = Path("passwords/proxy.token").read_text()
    proxy = HTTPConnection("127.0.0.1:7410")
    proxy.request("POST", f"/call/{function}", json.dumps(args), {"Claviger-Token": token})
    with proxy.getresponse() as response:
        answer = json.load(response)
    proxy.close()
    if response.status != 200:
        raise RuntimeError(f"{answer['outcome']}: {answer['detail']}")
    return answer["value"]


print(call("get", "my long token", "example.org")["password"])
