policy: acme/functions
allow:
  - sgx: {enclave: 9fda0f022f9ae60c64a5558b8b8762687b1bf8c35c40f7a7b03d3119b45fd7c9}
  - sgx: {enclave: 519bf1014bd95dd79d3318df3d1c289e3bf43cf883a8e1e2903ec710d4aa74f9}
approvers:
  threshold: 2
  keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEfmtnyu3giKgGt9ygtRw85LRQuOPsDnUaZiniPzfqZ4 alice
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO4niH7UhmEJj0WkoLIV6V7XrQCB46uFJAxV5x7ilLm+ bob
