# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: project                    # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:af60b125135b056d5d24bfcaa427898a4ab7fd5d53c30d64eed02cc561904e68"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
