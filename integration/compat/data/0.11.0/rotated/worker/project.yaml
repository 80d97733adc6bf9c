# A project of confidential functions. Paths are relative to this file.
project: worker
entry: index.js                  # JavaScript or TypeScript, with packages from npm if you like
worker: true                     # its default export has fetch(request, env, ctx)
env: {NOTES: kv, GREETING: hello} # part of the code hash; 'claviger fn secret put' adds secrets
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: project                    # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:0ce7c15502081eda31cd79ae23f3881ba7f72f040a44dc1657198d55ae289ca0"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
