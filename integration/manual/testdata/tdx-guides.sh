# shellcheck shell=bash
# Stand-ins for the guides google.md and tdx.md, which firstrun_tdx_test.go puts before their commands. $HOME is the reader's checkout.
# $NODES has the addresses of four simulated nodes, for 10.71.0.11 to 10.71.0.14.
set -euo pipefail
read -ra simulated_nodes <<<"$NODES"

claviger() {
  local i
  for i in 0 1 2 3; do set -- "${@/#10.71.0.1$((i + 1))/${simulated_nodes[i]}}"; done
  case "$1 $2" in
    'cluster init') command claviger "${@/#registers.json/$HOME/simulated.json}" ;; # the simulator makes its registers up
    'cluster apply') command claviger "$@" --yes ;;
    'report '*) command claviger "$@" || [ $? = 1 ] ;;
    'guest publish')
      echo 'allow = guest.yaml' >>"$3/image.conf" # accepts the simulated cluster
      PATH=$HOME/builder:$PATH command claviger "$@" --yes
      cp ~/second.efi ~/next.efi ;;
    *) command claviger "$@" ;;
  esac
}

gcloud() {
  echo "gcloud $*" >>~/calls
  case "$*" in
    'compute addresses describe '*)
      local -A numbers=([kds-a]=11 [kds-b]=12 [kds-c]=13 [reference]=14 [notes]=20)
      echo "10.71.0.${numbers[$4]}" ;;
    'storage cp gs://'*.binarypb)
      grep -qF "TD:$(basename "$3" .binarypb) " ~/simulated.json && claviger sim firmware --announce "$4" ;;
    'storage cp gs://'*.fd)
      [[ $3 =~ /[0-9a-f]{96}\.fd$ ]] && cp ~/OVMF.fd "$4"
      # No file has the simulator's MRTD, so the saved outputs get that of this file.
      sed -i "s/^ *MRTD .*/$(claviger measure --kind tdx --firmware "$4" | grep '^MRTD')/" ./*.txt ;;
    'storage cp '*) test -s "$3" ;;
  esac
}

scp() { if [[ $1 = *:* ]]; then cp ~/"${1##*/}" "$2"; else test -s "$1"; fi; }
sshuttle() { echo none >sshuttle.pid; }
kill() { :; }
curl() { [[ $* =~ --cacert\ ([^ ]+) ]] && grep -q CERTIFICATE "${BASH_REMATCH[1]}" && echo "curl $*" >>~/calls; }
openssl() { echo password; }
sleep() { exit 1; } # the nodes are ready, so a loop that waits for them would never end
