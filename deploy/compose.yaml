# Three nodes on one machine, for trying fencepost out. README.md says how to create ./cluster.
name: fencepost

x-container: &container
  image: fencepost:local
  pull_policy: never
  user: "${HOST_UID:?set it to the output of id -u, the owner of the keys}:0"
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  command: [node, start, --config, /etc/fencepost/node.toml]
  environment:
    # A node on an empty volume must not found the cluster again; `node init` founds it once.
    FENCEPOST_CLUSTER_BOOTSTRAP: "false"
    FENCEPOST_NODE_DATA_DIR: /var/lib/fencepost/data
    FENCEPOST_NODE_PEER: 0.0.0.0:7001
    FENCEPOST_NODE_CLIENT: 0.0.0.0:7101
    FENCEPOST_NODE_HTTP: 0.0.0.0:7201
  # Secrets that resources name with url_env.
  env_file: [{path: environment, required: false}]
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - |
        import http.client, ssl, sys
        context = ssl.create_default_context(cafile="/etc/fencepost/tls/ca.crt")
        node = http.client.HTTPSConnection("localhost", 7201, context=context)
        node.request("GET", "/readyz")
        sys.exit(node.getresponse().status != 200)
    interval: 5s
    start_period: 1m

services:
  n1:
    <<: *node
    ports: ["127.0.0.1:7201:7201"]
    volumes:
      - n1:/var/lib/fencepost
      - ./cluster/n1.toml:/etc/fencepost/node.toml:ro
      - ./cluster/tls/ca.crt:/etc/fencepost/tls/ca.crt:ro
      - ./cluster/tls/n1.crt:/etc/fencepost/tls/n1.crt:ro
      - ./cluster/tls/n1.key:/etc/fencepost/tls/n1.key:ro
  n2:
    <<: *node
    ports: ["127.0.0.1:7202:7201"]
    volumes:
      - n2:/var/lib/fencepost
      - ./cluster/n2.toml:/etc/fencepost/node.toml:ro
      - ./cluster/tls/ca.crt:/etc/fencepost/tls/ca.crt:ro
      - ./cluster/tls/n2.crt:/etc/fencepost/tls/n2.crt:ro
      - ./cluster/tls/n2.key:/etc/fencepost/tls/n2.key:ro
  n3:
    <<: *node
    ports: ["127.0.0.1:7203:7201"]
    volumes:
      - n3:/var/lib/fencepost
      - ./cluster/n3.toml:/etc/fencepost/node.toml:ro
      - ./cluster/tls/ca.crt:/etc/fencepost/tls/ca.crt:ro
      - ./cluster/tls/n3.crt:/etc/fencepost/tls/n3.crt:ro
      - ./cluster/tls/n3.key:/etc/fencepost/tls/n3.key:ro
  cli:
    <<: *container
    profiles: [cli]
    working_dir: /etc/fencepost
    volumes: ["./cluster:/etc/fencepost:ro"]

volumes:
  n1:
  n2:
  n3:
