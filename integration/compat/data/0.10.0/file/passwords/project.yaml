# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: code                       # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:4d5bdf73a8421f4959e62fc62f8b39d578f64d0b5ab1fc72c55699ab0358fce9"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
