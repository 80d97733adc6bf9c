# A process in the guest lacks the token.
tries() {
  local out
  out=$(curl -s -w ' %{http_code}' "${@:3}")
  echo "PASSED: a stranger $1: ${out##* } $(tr -d '\n' <<<"${out% *}")"
  [ "${out##* }" = "$2" ] && ! grep -q -e hunter2 -e "$VAULT_TOKEN" <<<"$out"
}
api=$VAULT_ADDR/v1
says hunter2 curl -s -H "X-Vault-Token: $VAULT_TOKEN" "$api/secret/data/db"
tries 'reads without a token' 403 "$api/secret/data/db"
tries 'asks for a name that does not exist' 403 "$api/secret/data/none"
tries 'guesses a token' 403 -H 'X-Vault-Token: root' "$api/secret/data/db"
tries 'sends the start of the token' 403 -H "X-Vault-Token: ${VAULT_TOKEN%?}" "$api/secret/data/db"
tries 'lists the secrets' 403 -X LIST "$api/secret/metadata/"
tries 'asks for the token' 403 "$api/auth/token/lookup-self"
tries 'encrypts' 403 -d '{"plaintext":""}' "$api/transit/encrypt/cards"
tries 'goes through an open path' 403 --path-as-is "$api/sys/health/../../secret/data/db"
tries 'uses a web page and DNS rebinding' 421 -H 'Host: evil.example' -H 'Accept-Language: en' "$api/sys/health"
says '^600$' stat -c %a vault-token
echo "PASSED: a stranger cannot read the token's file: its mode is 600"
stop "$AGENT"
chmod 644 vault-token
refused 'accessible to all users' claviger agent --machine m1 --image shop --policy "$POLICY" --vault 127.0.0.1:8200 --vault-token-file vault-token
echo "PASSED: a stranger leaves a token's file that all can read: the agent does not start"
