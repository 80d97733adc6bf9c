policy: acme/notes
allow:
  - sgx: {enclave: 3f80d6978c437ecaf0ed5e0359f49b0c85d6c8bb2999418575ef1143455579d0}
  - sgx: {enclave: 74e1347551637391d471de8e40ced203a11f857f1a0e4a59ab2e02099dc45c35}
approvers:
  threshold: 2
  keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHLiQEVIWMYs5PQZD2M7wfnl5IcntVE1KVscwABb3uYX alice
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHPNp3g4cJU4sZdMotk0qRrK+MJn1Q85fkO6JanCcObG bob
