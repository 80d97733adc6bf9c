policy: acme/later
allow:
  - sgx: {enclave: bb7bc7bc17d6b25b5a63177d3e6f6ffa2e68075dc00eafe484c5626b95332e80}
  - sgx: {enclave: a696a6d5ddb76d7fe052c2173772ad64a03bd90f32fc1b6281b5ac0f8939fc3b}
approvers:
  threshold: 2
  keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJmKt0/l/5FlMNU31QOyNqahfK/rA9adf77JxGwhwSrZ alice
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIN+b4pL8/4UmjNtiHhTBZW1ez/WsbqQLgPKQUaQlSFO5 bob
