# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: project                    # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:9840ee4fa0a2d2843067486b1e1de6a857120bb4a13bb1d18efb99159406df18"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
