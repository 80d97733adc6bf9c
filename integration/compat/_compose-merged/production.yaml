# Merged into ../_compose/compose.yaml. It has the other supported keys, and all that needs version 2 of the lock file.
x-claviger:
  log_readers: [alice.pub] # the recording generates this key

services:
  web:
    cap_add: [NET_BIND_SERVICE]
    group_add: ["2000"]
    security_opt: ["no-new-privileges:true"]
    sysctls: {net.core.somaxconn: 1024}
    links: ["db:rows"]
    extra_hosts: ["mail.example:192.0.2.25", "guest:host-gateway"]
    ports: ["127.0.0.1:9090:9090"]
    volumes: !override # abandons the volume at /var/cache/web
      - ./pages:/pages:ro
      - {type: bind, source: ./uploads, target: /uploads, x-claviger: {exec: true}}

  db:
    expose: !reset []
    deploy:
      restart_policy: {condition: on-failure, max_attempts: 3}

  billing:
    image: 127.0.0.1:7400/shop/billing:1.0
    profiles: [billing]
    network_mode: bridge
    env_file: billing.env # has another MAIL_PASSWORD than web.env
    volumes: ["plugins:/plugins"]
    x-claviger: {agent: 8201}

  debugger:
    image: 127.0.0.1:7400/shop/debugger:1.0
    profiles: [debug]
    network_mode: none

volumes:
  plugins:
    external: true
    x-claviger: {exec: true}
