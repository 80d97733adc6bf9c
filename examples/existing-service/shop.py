"""A service that has its database password and its encryption in Vault."""

import base64
import os

import hvac

ADDRESS = "http://127.0.0.1:8200"
TOKEN = open(os.environ["CREDENTIALS_DIRECTORY"] + "/vault-token").read()


def main() -> None:
    vault = hvac.Client(url=ADDRESS, token=TOKEN)
    vault.adapter.session.trust_env = False  # never send secrets through a proxy
    db = vault.secrets.kv.v2.read_secret_version(path="db")["data"]["data"]
    print("database user:", db["DB_USER"])

    card = base64.b64encode(b"4111 1111 1111 1111").decode()
    stored = vault.secrets.transit.encrypt_data("cards", card)["data"]["ciphertext"]
    print("stored:", stored)
    card = vault.secrets.transit.decrypt_data("cards", stored)["data"]["plaintext"]
    print("card:", base64.b64decode(card).decode())


if __name__ == "__main__":
    main()
