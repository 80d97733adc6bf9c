# A web service behind Caddy, which obtains a certificate that browsers trust. See README.md.
services:
  proxy:
    image: caddy:2.10
    restart: always
    ports: ["443:443"]
    volumes:
      - ./proxy:/etc/caddy:ro
      - certificates:/data # the keys of the certificate and of the ACME account, on the encrypted disk

  caa:
    image: caddy:2.10
    entrypoint: [sh, /etc/caddy/print-caa.sh, /data]
    depends_on: [proxy]
    init: true
    volumes:
      - ./proxy:/etc/caddy:ro
      - certificates:/data:ro

  web:
    image: nginx:1.28
    ports: ["127.0.0.1:8080:80"] # only in development

volumes:
  certificates:

x-claviger:
  log_readers: [reader.pub]
