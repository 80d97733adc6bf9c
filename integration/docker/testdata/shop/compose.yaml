# A service with a script of its name in checks is an observer. The others only serve them.
x-service: &service
  image: ${IMAGE}
  init: true
  stop_grace_period: 5s
x-checks: &checks ./checks:/checks:ro

services:
  web:
    <<: *service
    command: [nginx, -e, stderr, -c, /site/nginx.conf]
    volumes: ["./site:/site:ro"]
    tmpfs: [/var/lib/nginx]
    networks: {default: {aliases: [www]}, back: {aliases: [hidden]}, named: {}}
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1"], interval: 2s, start_period: 5m}
  redis:
    <<: *service
    command: [redis-server, --dir, /data, --protected-mode, "no"]
    user: "1000:1000"
    volumes: ["./data:/data"]
    healthcheck: {test: [CMD, redis-cli, ping], interval: 2s, start_period: 5m}
  after-migration:
    <<: *service
    command: ["true"]
    depends_on: {migration: {condition: service_completed_successfully}}

  browser:
    <<: *service
    command: [sh, /checks/browser]
    volumes: [*checks, "browser:/state"]
    networks: [default, named]
    depends_on: {web: {condition: service_healthy}}
  client:
    <<: *service
    command: [sh, /checks/client]
    volumes: [*checks]
    depends_on: {redis: {condition: service_healthy}}
  crash:
    <<: *service
    command: [sh, /checks/crash]
    volumes: [*checks]
    restart: "no"
  files:
    <<: *service
    command: [sh, /checks/files]
    user: app
    read_only: true
    volumes: [*checks, "seeded:/seed", "linked:/dangling"]
    tmpfs: ["/scratch:mode=1770"]
    shm_size: 16m
    secrets: [{source: token, mode: 0400}]
  login:
    <<: *service
    command: [sh, /checks/login]
    volumes: [*checks]
  migration:
    <<: *service
    command: [sh, /checks/migration]
    volumes: [*checks]
  ping:
    <<: *service
    command: [sh, /checks/ping]
    volumes: [*checks]
    healthcheck: {test: ping -c 1 127.0.0.1}
  process:
    <<: *service
    command: [sh, /checks/process]
    volumes: [*checks]
    user: "1000"
    group_add: [app]
    hostname: own-name
    working_dir: /missing/folder
    environment: {GREETING: two words}
    ulimits: {nofile: {soft: 500, hard: 600}}
    cap_add: [IPC_LOCK]
  sudo:
    <<: *service
    command: [sh, /checks/sudo]
    volumes: [*checks]
    user: app
  worker:
    <<: *service
    command: [sh, /checks/worker]
    volumes: [*checks, "worker:/state"]
    restart: always

networks:
  back: {}
  named: {name: outer}
volumes: {browser: {}, seeded: {}, linked: {}, worker: {}}
secrets:
  token: {file: ./token}
