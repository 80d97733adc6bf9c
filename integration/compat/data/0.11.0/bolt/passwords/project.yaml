# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: project                    # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "C:9fda0f022f9ae60c64a5558b8b8762687b1bf8c35c40f7a7b03d3119b45fd7c9 SEC:STALE"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
