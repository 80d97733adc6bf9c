# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: code                       # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:19fdbeb27b4e63435b2a05c757de248e18abda2963abb6c7b7850a4564976ff4"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
