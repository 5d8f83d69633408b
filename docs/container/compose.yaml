# A mesh of three nodes on a private network. A shared volume holds their personal operator, and the
# id of node a, which b and c use as their bootstrap address.
name: meshd

x-node: &node
  build:
    context: ../..
    dockerfile: docs/container/Dockerfile
  entrypoint: [sh, -ec]
  restart: unless-stopped
  stop_grace_period: 30s

x-joining: &joining
  <<: *node
  command: ['exec meshd up --accept-jobs yes --bootstrap "a:4001/p2p/$$(cat /srv/mesh/a.id)"']
  depends_on:
    a: {condition: service_healthy}

services:
  a:
    <<: *node
    command: ['meshd id >/srv/mesh/a.id; exec meshd up --accept-jobs yes']
    environment: {MESHD_NAME: a, XDG_DATA_HOME: /srv/mesh}
    volumes: ['a:/var/lib/meshd', 'shared:/srv/mesh']
  b:
    <<: *joining
    environment: {MESHD_NAME: b, XDG_DATA_HOME: /srv/mesh}
    volumes: ['b:/var/lib/meshd', 'shared:/srv/mesh']
  c:
    <<: *joining
    environment: {MESHD_NAME: c, XDG_DATA_HOME: /srv/mesh}
    volumes: ['c:/var/lib/meshd', 'shared:/srv/mesh']

volumes: {a: {}, b: {}, c: {}, shared: {}}
