# A project of confidential functions. Paths are relative to this file.
project: large
bundle: plugin.wasm                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: project                    # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:0ce7c15502081eda31cd79ae23f3881ba7f72f040a44dc1657198d55ae289ca0"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
