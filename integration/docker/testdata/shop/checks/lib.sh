# shellcheck shell=sh
# Each observer ends with the line "finished", whatever has failed before.
exec 2>&1

# see NAME COMMAND... prints the output of a command. Under Docker, every command must succeed.
see() {
  name=$1
  shift
  output=$("$@" 2>&1) || output="FAILED $output"
  echo "$name: $output" | sed 's/ *$//' # as the journal does
}
