# Every key of a guest, except cluster_id, which would have to match the stored cluster file.
cluster: cluster.json
policy: POLICY:1d221b41c57b7cdcd3f07036046e5674ad61a009ca4d939e64a00fe671e92ac1
data: .
collateral: {dir: ., offline: true}
vsock: {"127.0.0.1:7201": 8001}
