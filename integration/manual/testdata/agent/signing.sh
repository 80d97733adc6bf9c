# 'claviger key public' prints the key with which the agent signs, also after a rotation and after a recovery.
printf a >message
sign() { vault write -field=signature transit/sign/release input=YQ== >signature; }
signs_with() { sign && grep -q "^vault:v$1:" signature; }
public_key() { claviger key public --name transit/release --purpose p256 --pem "$@" >public.pem 2>note; }
verify() {
  cut -d: -f3 signature | base64 -d >signature.der
  openssl dgst -sha256 -verify public.pem -signature signature.der message
}

stop "$AGENT"
start_agent --machine m1 --image shop --policy "$POLICY" --vault-key release=ecdsa-p256
signs_with 1
claviger key rotate acme/shop --key alice
soon signs_with 2
refused 'key-version 2 for the newest' claviger key public --name transit/release --purpose p256 --policy "$POLICY"
public_key --policy "$POLICY" --key-version 2
verify
refused '^0$' grep -c 'newest is' note
echo "PASSED: after a rotation, the printed key verifies a new signature"

public_key --policy "$POLICY" --key-version 1
refused 'Verification failure' verify
says 'key version 1, and the newest is 2' cat note
echo "PASSED: an earlier version comes with a note"

# A recovery adds a root, which the agent uses neither for an existing version nor without a policy.
stop "$AGENT"
stop "$DEV"
start_dev --recover
start_agent --machine m1 --image shop --policy "$POLICY" --vault-key release=ecdsa-p256
signs_with 2
public_key --policy "$POLICY" --key-version 2
verify
stop "$AGENT"
start_agent --machine m1 --image shop --kind sgx --require-policy=false --vault-key release=ecdsa-p256
signs_with 1
public_key --policy "$(claviger key derive --machine m1 --image shop --name db --generation 1 --json | sed -n 's/.*"constraint": *"\([^"]*\)".*/\1/p')"
verify
echo "PASSED: after a recovery, the printed key verifies a new signature, with and without a policy"
