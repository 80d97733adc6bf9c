# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: code                       # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:ccd3f184f978eee3a4520f1f8dab929cf1dbca0ee8642d61f794df97f6e9393e"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
