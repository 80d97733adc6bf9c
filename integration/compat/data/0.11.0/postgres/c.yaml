# A key node on the simulator: claviger sim init. Paths are relative to this file.
slot: c                          # this node's name in the cluster; every boot is a new incarnation of it
listen:
  peer: 127.0.0.1:7103             # other nodes, attested TLS
  api: 127.0.0.1:7203              # apps and clients, attested TLS
  admin: 127.0.0.1:7303            # plain HTTP: /healthz, /readyz, /metrics
data: data/c                     # encrypted archives, a fresh directory for every boot
archive: file                    # file, bolt, or remote with archive_server: host:port (claviger-archive)
cluster: cluster.json            # written by the genesis, pinned by everyone else
join: [127.0.0.1:7101, 127.0.0.1:7102]   # nodes to ask for admission
log: {level: info, format: text}
# image: "2" would be another build, with another measurement: see docs/how-to/upgrading.md
sim: {world: world.json, machine: kds-c}
