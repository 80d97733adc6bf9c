# A project of confidential functions. Paths are relative to this file.
project: passwords
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: project                    # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:10692c87e8b8f283312ba13515d2d28064860568ced27ab822b47c9ceb3ac290"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
