policy: acme/shop
allow:
  - tdx: {mrtd: 836e5a4147a8f1195f66f792236a664d407a084d68fd99735c8eeb00bd1d16adfc7ba84a2071607bc5b753edfb57c73a, rtmr1: df908d5392bf81add4f81d71e5c654310da69f1d5b16423392d0a08e9f7dcc767f393e3e6bf1b5c7b5f67e77e395d170, rtmr2: bd92e96d3bc52346ac3d821b6914ed41444b0c8fe7f10f5460849feee29b1e8b6bf7cee004060d9e5424aa60b10ec4a3}
approvers:
  threshold: 2
  keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJr1ydsOSQ199EVo+Zh9Jn3UGkIx2U23wzkrfq9x+wtq alice
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIORRJggZcEl7+vONQx8dIRzwXs/cALFnXHSKg8pzMN2e bob
writers:
  - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPJJK3m0WaQ79Bkv/mwzVTsEvA/aqDEhq2qoa0S78nD5 carol
certificates:
  dns:
    - shop.acme.example
  lifetime: 12h
