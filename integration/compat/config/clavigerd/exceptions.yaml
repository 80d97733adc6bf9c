# A founding node that accepts overdue firmware from the start.
slot: kds-1
listen: {peer: "127.0.0.1:7101", api: "127.0.0.1:7201", admin: "127.0.0.1:7301"}
data: data
cluster: cluster.json
genesis:
  name: production
  node_policy: ["C:1d221b41c57b7cdcd3f07036046e5674ad61a009ca4d939e64a00fe671e92ac1 SEC:SECURE"]
  operators: {threshold: 1, keys: ["1d221b41c57b7cdcd3f07036046e5674ad61a009ca4d939e64a00fe671e92ac1"]}
  exceptions:
    firmware:
      nodes: {sgx: 2024-11-13, tdx: 2025-05-14, snp: 2025-03-05}
      workloads: {sgx: 2024-11-13, tdx: 2025-05-14, snp: 2025-03-05}
collateral: {dir: collateral, offline: true}
