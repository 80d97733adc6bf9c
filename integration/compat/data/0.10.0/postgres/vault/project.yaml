# A project of confidential functions. Paths are relative to this file.
project: vault
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: sealed                     # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "POLICY:78482b89597c8cc0d42a5509cc3e3df0adc0bf05bc6e176203764a21cfc29ecf"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
callers: [{name: acme, key: 56fb07a4ece74c5fb21003564fe47f002d0f9eefcb8972714356d1213b86c956, functions: [add, get], per_minute: 600, at_once: 4, until: 2090-06-30}]
schedules: [{cron: "30 4 * * 1", call: list, with: [nobody]}, {every: 1h, call: list, with: [nobody]}]
limits: {memory: 64MiB, time: 5s, snapshot: 16MiB}
fetch: [https://api.example.org]
logs: owner
