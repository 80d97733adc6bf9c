#!/bin/sh
# The host can cut the power before first-start.sh has run, or roll back its link. So each later start creates the link again.
set -eu
if [ -s "$PGDATA/PG_VERSION" ]; then
  ln -sf /dev/null "$PGDATA/postgresql.auto.conf"
  chown --no-dereference postgres "$PGDATA/postgresql.auto.conf"
fi
exec docker-entrypoint.sh "$@"
