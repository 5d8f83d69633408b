# An open mesh of three nodes on a private network. Node a writes its id to a shared volume, and
# b and c use a as their bootstrap address.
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
    environment: {MESHD_NAME: a}
    volumes: ['a:/var/lib/meshd', 'shared:/srv/mesh']
  b:
    <<: *joining
    environment: {MESHD_NAME: b}
    volumes: ['b:/var/lib/meshd', 'shared:/srv/mesh']
  c:
    <<: *joining
    environment: {MESHD_NAME: c}
    volumes: ['c:/var/lib/meshd', 'shared:/srv/mesh']

volumes: {a: {}, b: {}, c: {}, shared: {}}
