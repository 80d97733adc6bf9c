# A function host on the simulator: claviger sim init. Paths are relative to this file.
listen:
  api: 127.0.0.1:7401              # owners and callers; requests are end-to-end encrypted
  admin: 127.0.0.1:7402            # plain HTTP: /healthz, /readyz, /metrics
data: data/fn                    # encrypted project stores and deployments
cluster: cluster.json            # the cluster whose keys this runtime asks for
# runtime: POLICY:<64 hex digits> # on a real host, the policy whose builds can read the projects' data; the log shows how to create one
open_to_any_owner: true          # a real host lists who may deploy instead: owners: [<64 hex digits>]
log: {level: info, format: text}
# This host is an SGX enclave. With kind: tdx it is a VM: set runtime first, or 'claviger sim firmware' makes its projects unreadable.
sim: {world: world.json, machine: fn-1, image: "2"}
runtime: POLICY:19fdbeb27b4e63435b2a05c757de248e18abda2963abb6c7b7850a4564976ff4
