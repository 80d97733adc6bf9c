#!/bin/sh
# Waits until Caddy has an ACME account in the given data directory, and prints the CAA record that allows only this account.
set -eu
until location=$(grep -hs '"location"' "$1"/caddy/acme/*/users/*/*.json); do
  sleep 1
done
echo "$location" | sed 's/.*"location": *"\([^"]*\)".*/CAA 0 issue "letsencrypt.org; accounturi=\1"/'
