policy: acme/notes
allow:
  - sgx: {enclave: 3f80d6978c437ecaf0ed5e0359f49b0c85d6c8bb2999418575ef1143455579d0}
  - sgx: {enclave: 74e1347551637391d471de8e40ced203a11f857f1a0e4a59ab2e02099dc45c35}
approvers:
  threshold: 2
  keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOmC8sbgaF+hYr5uh5FgLwy+6nGzdWJENN6nU1kr1a59 alice
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIDw0mQACEzKqdjO/i5U7FbStqhebEJDSQf0mqMh1V+Vp bob
