services:
  # Prints a secret, and then fails with an exit code which shows that it could read it.
  worker:
    image: REGISTRY/python:3.13-slim
    command: [sh, -c, "cat /run/secrets/token && exit 42"]
    secrets: [token]
    mem_limit: 64m
    restart: on-failure:1
  # These names sort after those of the example, whose addresses thus stay the same.
  www:
    image: REGISTRY/nginx-git:1
    command: [nginx, -e, stderr, -c, /services/nginx.conf]
    volumes: ["./services:/services:ro"]
    tmpfs: [/var/lib/nginx]
    ports: ["8081:80"]
  www-git:
    image: REGISTRY/nginx-git:1
    command: [sh, /services/push]
    volumes: ["./services:/services:ro", "repositories:/repositories"]
    network_mode: none
    restart: "no"
