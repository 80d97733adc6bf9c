# A project of confidential functions. Paths are relative to this file.
project: vault
bundle: index.js                 # one file of JavaScript; exported functions can be called
owner: owner.key                 # whoever has this key can deploy; keep it out of version control
data: sealed                     # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "C:9fda0f022f9ae60c64a5558b8b8762687b1bf8c35c40f7a7b03d3119b45fd7c9 SEC:STALE"
host: http://127.0.0.1:7401       # relays encrypted messages; not trusted
callers: [{name: acme, key: 63bb255951ece554518a6d8ae0f168f01f93e8ee2ac9301c6fca46bae4d381c9, functions: [add, get], per_minute: 600, at_once: 4, until: 2090-06-30}]
schedules: [{cron: "30 4 * * 1", call: list, with: [nobody]}, {every: 1h, call: list, with: [nobody]}]
limits: {memory: 64MiB, time: 5s, snapshot: 16MiB}
fetch: [https://api.example.org]
logs: owner
