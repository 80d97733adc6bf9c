policy: acme/later
allow:
  - sgx: {enclave: bb7bc7bc17d6b25b5a63177d3e6f6ffa2e68075dc00eafe484c5626b95332e80}
  - sgx: {enclave: a696a6d5ddb76d7fe052c2173772ad64a03bd90f32fc1b6281b5ac0f8939fc3b}
approvers:
  threshold: 2
  keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEfmtnyu3giKgGt9ygtRw85LRQuOPsDnUaZiniPzfqZ4 alice
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO4niH7UhmEJj0WkoLIV6V7XrQCB46uFJAxV5x7ilLm+ bob
