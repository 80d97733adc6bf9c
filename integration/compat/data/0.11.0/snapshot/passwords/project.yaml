# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: code                       # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:09c8a9a1c92d723f330d32031348e6fe9b8334b9db4e85e3945d2ba567b6f145"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
