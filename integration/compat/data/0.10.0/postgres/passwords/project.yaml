# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: project                    # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:78482b89597c8cc0d42a5509cc3e3df0adc0bf05bc6e176203764a21cfc29ecf"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
