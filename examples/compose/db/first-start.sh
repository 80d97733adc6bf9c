#!/bin/sh
# PostgreSQL always reads this file from its volume, where the host could replace it with an old sector.
ln -sf /dev/null "$PGDATA/postgresql.auto.conf"
