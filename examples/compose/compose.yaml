# A web service with PostgreSQL and Redis. docs/how-to/guests.md runs it in a confidential VM.
services:
  web:
    image: python:3.13-slim
    command: [python3, /app/notes.py]
    user: nobody
    init: true
    read_only: true
    environment:
      DB_PASSWORD: ${DB_PASSWORD} # comes from the cluster at each start, and is not in the image
    volumes:
      - ./web:/app:ro
    ports:
      - 127.0.0.1:8080:8080 # the host could read plain HTTP, so only a development image has this port
      - 8443:8443
    depends_on:
      db: {condition: service_healthy}
      cache: {condition: service_started}
    x-claviger:
      tls: /run/tls

  db:
    image: postgres:17
    # The host can replay old sectors of a volume, so the configuration comes from the measured image.
    entrypoint: [sh, /etc/notes/start.sh]
    command: [postgres, -c, config_file=/etc/notes/postgresql.conf]
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
      POSTGRES_INITDB_ARGS: --data-checksums
    volumes:
      - ./db:/etc/notes:ro
      - ./db/first-start.sh:/docker-entrypoint-initdb.d/first-start.sh:ro
      - notes:/var/lib/postgresql/data
    healthcheck:
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, postgres]
      start_period: 10m # the first start creates the database, which is slow in an emulator

  cache:
    image: redis:7.4
    volumes:
      - visits:/data

volumes:
  notes:
  visits:
