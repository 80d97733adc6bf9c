policy: acme/orders
allow:
  - sgx: {enclave: a733bc6c260cfa95ee729a14e12640b1b36db67ea0fc5f502ec3cd63459998ab}
  - sgx: {enclave: 805ab7e53c8ccab293a7644f361b280e0b5880fced56bb0b0cc6aa935490b1e5}
approvers:
  threshold: 2
  keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEfmtnyu3giKgGt9ygtRw85LRQuOPsDnUaZiniPzfqZ4 alice
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO4niH7UhmEJj0WkoLIV6V7XrQCB46uFJAxV5x7ilLm+ bob
