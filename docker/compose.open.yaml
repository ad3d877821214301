# Turns off the cluster secret, TLS and accounts, so anyone who can reach a port has full access. Use it for tests, or for
# an existing cluster that has not moved to TLS and accounts yet.
#
#   docker compose -f docker/compose.yaml -f docker/compose.open.yaml up -d
#   curl -X PUT -d hello http://127.0.0.1:7711/v1/kv/greeting && curl http://127.0.0.1:7715/v1/kv/greeting
#   redis-cli -p 7793 get greeting

services:
  n1: &open
    environment: # an empty variable counts as unset
      KVGOSSIP_OPEN_CLIENTS: "true"
      KVGOSSIP_OPEN_PEERS: "true" # the peer port is only on the internal network
      KVGOSSIP_SECRET_FILE: ""
      KVGOSSIP_TLS: ${TLS:-}
      KVGOSSIP_TLS_CERT: ""
      KVGOSSIP_TLS_KEY: ""
      KVGOSSIP_TLS_CA: ""
      KVGOSSIP_ACCOUNTS: ""
      KVGOSSIP_TOKEN_FILE: ""
  n2: *open
  n3: *open
  n4: *open
  n5: *open
  node: *open
  setup:
    entrypoint: ["true"]
  chaos:
    environment:
      KVGOSSIP_TOKEN_FILE: ""
    command: ["http://n1:7700", "http://n2:7700", "http://n3:7700", "http://n4:7700", "http://n5:7700"]
  prometheus:
    command: ["--config.file=/etc/prometheus/prometheus.open.yml", "--storage.tsdb.path=/prometheus"]
