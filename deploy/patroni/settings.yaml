# Settings of a Patroni cluster that keeps Claviger's stores. The tests run three members with this file.
#
#   patronictl edit-config --apply settings.yaml
#
# For a new cluster, put them below bootstrap.dcs in Patroni's configuration.
# Patroni 3.0.2 with etcd3 can lose confirmed commits: see deploy/patroni/README.md.

# A commit is confirmed when a standby has it, and only that standby can become the primary.
synchronous_mode: true
# Without a standby, commits wait. Otherwise the primary would confirm them alone, and a failover could lose them.
synchronous_mode_strict: true

# Seconds. A standby takes over about ttl after the primary's machine has died. Calls wait for the database for up to 30 seconds.
# Patroni needs loop_wait + 2 * retry_timeout <= ttl.
ttl: 20
loop_wait: 2
retry_timeout: 9

postgresql:
  # The old primary drops the commits that nobody has confirmed, and comes back as a standby.
  use_pg_rewind: true
  parameters:
    # Enough for 16 hosts with pool_max_conns=8. A change needs 'patronictl restart'.
    max_connections: 300
