# The keys that operators add to the file of 'cluster init'.
nodes: {a: "127.0.0.1:7101", b: "127.0.0.1:7102", c: "127.0.0.1:7103"}
image: {registers: registers.json, firmware: [firmware-1.binarypb]}
access:
  setup: {key: "1d221b41c57b7cdcd3f07036046e5674ad61a009ca4d939e64a00fe671e92ac1", role: admin}
  nightly: {key: "c986830195762f6b0b07b444839c5826945ccc848069ab6fde19a055e08200c6", role: backup}
moves: 20
settings:
  timeout_scale: 2
  classical_clients_unsafe: true
  limits: {leaves_mib: 1024, reserve_mib: 32, connections: 8192, connections_per_address: 1024}
time_servers: [ntp.example]
hooks: {reboot: ./reboot.sh, replace: ./replace.sh}
functions:
  hosts: {fn-1: "127.0.0.1:7411"}
  image: {constraints: ["C:1d221b41c57b7cdcd3f07036046e5674ad61a009ca4d939e64a00fe671e92ac1"]}
  settings: {runtime: "POLICY:c986830195762f6b0b07b444839c5826945ccc848069ab6fde19a055e08200c6"}
