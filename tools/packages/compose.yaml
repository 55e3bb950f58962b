# Three nodes on one machine, for development. They have no certificates, so only this machine can reach them.
# docs/DEPLOYMENT_GUIDE.md has the commands.
name: tercet

x-node: &node
  image: tercet
  pull_policy: never
  restart: unless-stopped
  configs:
    - { source: settings, target: /etc/tercet/cluster.toml }
  entrypoint: ["/bin/sh", "-c"]
  # `tercet format` leaves a formatted directory as it is. A new volume joins the cluster if that runs. Then follow
  # docs/playbooks/node-lost-its-disk.md.
  command:
    - |
      set -e
      if timeout 5 tercet status > /dev/null 2>&1; then join=--join; fi
      tercet format $${join-}
      exec tercet node
  healthcheck:
    test: ["CMD", "tercet", "status"]
    interval: 5s

x-servers: &servers tercet-1:9001,tercet-2:9001,tercet-3:9001

services:
  tercet-1:
    <<: *node
    environment: { TERCET_NODE_ID: "1", TERCET_SERVERS: *servers }
    ports: ["127.0.0.1:9001:9001"]
    volumes: ["data-1:/var/lib/tercet"]
  tercet-2:
    <<: *node
    environment: { TERCET_NODE_ID: "2", TERCET_SERVERS: *servers }
    ports: ["127.0.0.1:9002:9001"]
    volumes: ["data-2:/var/lib/tercet"]
  tercet-3:
    <<: *node
    environment: { TERCET_NODE_ID: "3", TERCET_SERVERS: *servers }
    ports: ["127.0.0.1:9003:9001"]
    volumes: ["data-3:/var/lib/tercet"]

volumes:
  data-1:
  data-2:
  data-3:

configs:
  settings:
    content: |
      cluster = "compose"
      data_dir = "/var/lib/tercet"

      [security]
      allow_plaintext = true

      [[nodes]]
      id = 1
      client = "tercet-1:9001"
      peer = "tercet-1:9101"

      [[nodes]]
      id = 2
      client = "tercet-2:9001"
      peer = "tercet-2:9101"

      [[nodes]]
      id = 3
      client = "tercet-3:9001"
      peer = "tercet-3:9101"
