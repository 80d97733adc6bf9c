# The usual keys of a service, and all that versions 1 and 3 add to a lock file. The registry is the fake one of compose.go.
name: shop
x-claviger:
  public: [TOKEN_LIFETIME]

services:
  web:
    image: 127.0.0.1:7400/shop/web:${TAG}
    platform: linux/amd64
    entrypoint: [/serve]
    command: [--greeting, "${GREETING:-hello}"]
    environment:
      DB_PASSWORD: ${DB_PASSWORD}
      TOKEN_LIFETIME: 1h
    env_file: web.env
    user: "1000:1000"
    working_dir: /pages
    hostname: web
    container_name: shop-web
    init: true
    read_only: true
    cap_drop: [ALL]
    restart: unless-stopped
    stop_signal: SIGINT
    stop_grace_period: 20s
    scale: 1
    cpus: 1.5
    mem_limit: 256m
    pids_limit: 100
    shm_size: 32m
    ulimits:
      nofile: {soft: 1024, hard: 4096}
    tmpfs: [/tmp]
    volumes:
      - ./pages:/pages:ro
      - /var/cache/web
    ports:
      - ${HTTPS_PORT}:443
      - {target: 443, published: 4433, protocol: udp}
    networks: [default, back]
    depends_on:
      db: {condition: service_healthy}
    configs:
      - {source: motd, target: /etc/motd}
    x-claviger: {tls: /run/tls, tls_signal: SIGUSR1, agent: 8200}

  db:
    image: 127.0.0.1:7400/shop/db:1.0
    expose: [5432]
    secrets: [license]
    volumes:
      - {type: volume, source: rows, target: /var/lib/data, volume: {nocopy: true}}
    networks:
      back: {aliases: [database]}
    healthcheck: {test: [CMD, /serve, --ping], interval: 10s, timeout: 2s, retries: 5, start_period: 1m, start_interval: 1s}
    deploy:
      resources:
        limits: {cpus: "1", memory: 512m, pids: 200}

networks:
  back: {internal: true}
volumes:
  rows:
secrets:
  license: {external: true}
configs:
  motd: {content: Welcome}
