# A key node on the simulator: claviger sim init. Paths are relative to this file.
slot: a                          # this node's name in the cluster; every boot is a new incarnation of it
listen:
  peer: 127.0.0.1:7101             # other nodes, attested TLS
  api: 127.0.0.1:7201              # apps and clients, attested TLS
  admin: 127.0.0.1:7301            # plain HTTP: /healthz, /readyz, /metrics
data: data/a                     # encrypted archives, a fresh directory for every boot
archive: file                    # file, bolt, or remote with archive_server: host:port (claviger-archive)
cluster: cluster.json            # written by the genesis, pinned by everyone else
join: [127.0.0.1:7102, 127.0.0.1:7103]   # nodes to ask for admission
genesis:                         # read only with --genesis, once
  name: tour
  node_policy:                   # a node must satisfy one of these constraints
    - "TD:836e5a4147a8f1195f66f792236a664d407a084d68fd99735c8eeb00bd1d16adfc7ba84a2071607bc5b753edfb57c73a RTMR1:e3bd16093c293af644cef2ac6118cdb7e396b029909903e68fad6bccbb45fe15357b985ac6b4fd5f887d1fca6fc480d5 RTMR2:5fd118d4ebd32af1866820722deb201557c107c1558dcc9d421f5c01d99e391bdf917bfd5f106556ede95bde3a29a70c SEC:STALE"
  operators:
    threshold: 1
    keys: ["c4924d56182b65066c5740ac5a8d9bec42a0820e8ed9a03205b58c8be256a755"]
  open_slots: 9                  # machines that join without a ticket of the operators, 0 to 9; the default is 0
  endpoints: [127.0.0.1:7202, 127.0.0.1:7203]   # the other nodes' APIs, for clients to try
operator_key: operator.key       # signs the genesis automatically
log: {level: info, format: text}
# image: "2" would be another build, with another measurement: see docs/how-to/upgrading.md
sim: {world: world.json, machine: kds-a}
