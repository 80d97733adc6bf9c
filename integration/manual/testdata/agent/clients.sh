# The vault command, sops and hvac, through a rotation, a retirement and a recovery, until the build is shut out.
stop "$AGENT"
start_agent --machine m1 --image shop --policy "$POLICY" --vault-key tokens=ecdsa-p256
printf 'sk_live_1\n' >key.txt
claviger secret put acme/shop/pay/stripe.key --file key.txt --key alice

says 'Sealed +false' vault status
says '^hunter2$' vault kv get -field=DB_PASSWORD secret/db
vault kv get -mount=secret -field=value pay/stripe.key | cmp - key.txt
says '^hunter2$' vault kv get -field=DB_PASSWORD secret/acme/shop/db
says 'pay/' vault kv list secret/acme/shop
claviger policy new acme/orders --approver alice.pub --from-quote shop.bin >orders.yaml
claviger policy propose orders.yaml --key alice
refused 'acme/orders is another policy' vault kv get secret/acme/orders/db
says 'pay/' vault kv list secret/
says 'current_version +1' vault kv metadata get secret/db
refused 'No value found' vault kv get secret/none
refused 'claviger secret put' vault kv put secret/db a=b
refused 'Code: 403' vault kv get other/db
refused 'no namespaces' vault kv get -namespace=acme secret/db
says 'plaintext' vault write transit/datakey/plaintext/cards bits=128
claviger secret put acme/shop/old --file key.txt --key alice
claviger secret delete acme/shop/old --key alice
soon says 'deletion_time +20' vault kv get secret/old
echo "PASSED: the vault command"

sockets=$(mktemp -d) # with a short path
claviger agent --machine m1 --image shop --policy "$POLICY" --vault "unix://$sockets/s" --vault-token-file socket-token &
soon test -e socket-token
VAULT_ADDR=unix://$sockets/s VAULT_TOKEN=$(cat socket-token) says '^shop$' vault kv get -field=DB_USER secret/db
stop $!
rmdir "$sockets"
echo "PASSED: a Unix socket"

echo 'password: hunter2' >plain.yaml
sops --encrypt --hc-vault-transit "$VAULT_ADDR/v1/transit/keys/cards" plain.yaml >sealed.yaml
says 'password: hunter2' sops --decrypt sealed.yaml
echo "PASSED: sops"

python3 - <<'END'
import os, hvac
v = hvac.Client(url=os.environ["VAULT_ADDR"], token=os.environ["VAULT_TOKEN"])
assert v.is_authenticated() and not v.sys.is_sealed() and v.sys.read_health_status().status_code == 200
assert v.secrets.kv.v2.list_secrets("pay")["data"]["keys"] == ["stripe.key"]
t = v.secrets.transit
t.create_key("tokens", key_type="ecdsa-p256")
signature = t.sign_data("tokens", "aGk=")["data"]["signature"]
assert t.verify_signed_data("tokens", "aGk=", signature=signature)["data"]["valid"]
assert not t.verify_signed_data("tokens", "aG8=", signature=signature)["data"]["valid"]
assert "PUBLIC KEY" in t.read_key("tokens")["data"]["keys"]["1"]["public_key"]
END
echo "PASSED: hvac"

old=$(vault write -field=ciphertext transit/encrypt/cards plaintext=aGk=)
claviger key rotate acme/shop --key alice
new=$(vault write -field=ciphertext transit/rewrap/cards ciphertext="$old")
says '^vault:v2:' echo "$new"
says 'aGk=' vault write transit/decrypt/cards ciphertext="$old"
refused 'transit/cards' claviger key retire acme/shop --key-version 1 --key alice
for key in cards tokens; do says 'min_decryption_version +2' vault write transit/keys/$key/config min_decryption_version=2; done
says 'still need these keys: 0,' claviger key disable acme/shop --key-version 1 --key alice
claviger key retire acme/shop --key-version 1 --lose-data-unsafe --key alice
refused 'too old' vault write transit/decrypt/cards ciphertext="$old"
echo "PASSED: rotation and retirement"

stop "$AGENT"
stop "$DEV"
start_dev --recover
start_agent --machine m2 --image shop --policy "$POLICY"
says 'live +1.2 to 2.2' claviger run-key status transit/cards --machine m2 --image shop --policy "$POLICY"
says 'aGk=' vault write transit/decrypt/cards ciphertext="$new"
says '^hunter2$' vault kv get -field=DB_PASSWORD secret/db
echo "PASSED: recovery"

claviger sim quote --kind tdx --machine m1 --image shop --image-version 2 --out next.bin
claviger policy new acme/shop --approver alice.pub --from-quote next.bin >policy.yaml
claviger policy propose policy.yaml --key alice
soon refused 'refuses this guest' vault kv get secret/db
refused 'Code: 403' vault write transit/decrypt/cards ciphertext="$new"
echo "PASSED: a build that is shut out"
