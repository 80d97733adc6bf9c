# A project of confidential functions. Paths are relative to this file.
project: vault
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: sealed                     # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:9840ee4fa0a2d2843067486b1e1de6a857120bb4a13bb1d18efb99159406df18"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
callers: [{name: acme, key: 1193c7074953bf55432d9120f4f35a5b84032f9bf8b660ce50295261f733c1ba, functions: [add, get], per_minute: 600, at_once: 4, until: 2090-06-30}]
schedules: [{cron: "30 4 * * 1", call: list, with: [nobody]}, {every: 1h, call: list, with: [nobody]}]
limits: {memory: 64MiB, time: 5s, snapshot: 16MiB}
fetch: [https://api.example.org]
logs: owner
