# Functions for the scripts of TestAgent. They run after the guide, in its folder: the policy exists, and the agent runs.
AGENT=$!
export VAULT_ADDR=http://127.0.0.1:8200 HOME=$PWD VAULT_MAX_RETRIES=0
VAULT_TOKEN=$(cat vault-token)
export VAULT_TOKEN

# says PATTERN COMMAND... wants a command to succeed, and to print the pattern.
says() {
  local out
  out=$("${@:2}" 2>&1) && grep -Eq -- "$1" <<<"$out" || { printf '%s\n' "FAILED: ${*:2} does not say $1:" "$out"; return 1; }
}

# refused PATTERN COMMAND... wants a command to fail, and to print the pattern.
refused() {
  local out
  ! out=$("${@:2}" 2>&1) && grep -Eq -- "$1" <<<"$out" || { printf '%s\n' "FAILED: ${*:2} is not refused with $1:" "$out"; return 1; }
}

# soon COMMAND... repeats a command until it succeeds.
soon() {
  local end=$((SECONDS + 90))
  until "$@" >soon.log 2>&1; do
    [ $SECONDS -lt $end ] || { cat soon.log; return 1; }
    sleep 0.2
  done
}

stop() {
  kill "$1"
  wait "$1" || true
}

# start_agent FLAGS... starts the agent again, as after a boot.
start_agent() {
  rm -f vault-token
  claviger agent --vault 127.0.0.1:8200 --vault-token-file vault-token "$@" &
  AGENT=$!
  soon test -e vault-token
  VAULT_TOKEN=$(cat vault-token)
}
