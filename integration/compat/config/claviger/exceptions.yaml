# Exceptions, and workloads that may run anywhere beside listed nodes.
nodes: {a: "127.0.0.1:7101", b: "127.0.0.1:7102", c: "127.0.0.1:7103"}
image: {registers: registers.json}
access: {setup: {key: "1d221b41c57b7cdcd3f07036046e5674ad61a009ca4d939e64a00fe671e92ac1", role: admin}}
machines: {nodes: [08bf886639f28d4802837f45c227c884a4a2abd373df451497a892f2b0765641], workloads: any-unsafe}
exceptions:
  firmware:
    nodes: {sgx: 2024-11-13, tdx: 2025-05-14, snp: 2025-03-05}
    workloads: {sgx: 2024-11-13, tdx: 2025-05-14, snp: 2025-03-05}
  constraints:
    - {constraint: "TD:d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0 RTMR1:e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7 RTMR2:e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7e7 SEC:SECURE", policy: acme/orders}
