#!/bin/sh
# Proposes the files in policies/, and deploys only when all of them are in force.
status=0
claviger policy apply policies --key ci || status=$?
case $status in
0) echo "Deploying." ;; # put your deployment here
4) echo "Not deploying: run this job again when the approvers have signed." ;;
*) exit $status ;;
esac
