#!/bin/bash
# TestTour runs this in an empty folder, with the base of a set of free ports in $port.
: "${port:?}"
export CLAVIGER_SIM=tour/world.json

claviger sim init --again tour --port "$port"
clavigerd-sim --genesis tour/a.yaml 2>tour/a.log & A=$!
claviger cluster status --wait 1 --timeout 2m
clavigerd-sim tour/b.yaml 2>tour/b.log &
clavigerd-sim tour/c.yaml 2>tour/c.log &
claviger-fn-sim tour/fn.yaml 2>tour/fn.log &
claviger cluster status --wait 3 --timeout 2m
claviger key derive --machine laptop --image orders --name db --purpose aes-256
claviger key derive --machine server --image orders --name db --purpose aes-256
claviger key derive --machine server --image thief --name db --purpose aes-256 \
  --policy C:a733bc6c260cfa95ee729a14e12640b1b36db67ea0fc5f502ec3cd63459998ab || echo "refused, as it should be"
claviger key public --name inbox --age \
  --policy C:a733bc6c260cfa95ee729a14e12640b1b36db67ea0fc5f502ec3cd63459998ab
kill -9 $A
claviger key derive --machine laptop --image orders --name db --purpose aes-256
clavigerd-sim tour/a.yaml 2>>tour/a.log &
claviger fn init passwords --host "http://127.0.0.1:$((port + 301))"
claviger fn deploy --dir passwords
claviger fn call --dir passwords add 'my long token' example.org ada hunter2
claviger fn call --dir passwords get 'my long token' example.org
claviger fn call --dir passwords get 'wrong token' example.org || echo "refused by the function"
for pid in $(jobs -p); do kill -9 "$pid"; done
wait
