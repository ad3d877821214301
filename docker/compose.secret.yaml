# Uses your own cluster secret, which authenticates the nodes and encrypts the links between them. As in compose.open.yaml,
# clients use plain HTTP and need no account:
#
#   head -c 32 /dev/urandom | base64 > secret && chmod 644 secret
#   SECRET_FILE=$PWD/secret docker compose -f docker/compose.yaml -f docker/compose.secret.yaml up -d
#
# The secret must be readable by user 10001. Without this override, compose.yaml generates a secret, certificates and accounts.

services:
  n1: &secret
    environment: # an empty variable counts as unset
      KVGOSSIP_OPEN_CLIENTS: "true"
      KVGOSSIP_SECRET_FILE: /run/secrets/kvgossip
      KVGOSSIP_TLS: ${TLS:-}
      KVGOSSIP_TLS_CERT: ""
      KVGOSSIP_TLS_KEY: ""
      KVGOSSIP_TLS_CA: ""
      KVGOSSIP_ACCOUNTS: ""
      KVGOSSIP_TOKEN_FILE: ""
    secrets: [kvgossip]
  n2: *secret
  n3: *secret
  n4: *secret
  n5: *secret
  node: *secret
  setup:
    entrypoint: ["true"]

secrets:
  kvgossip:
    file: ${SECRET_FILE:?set SECRET_FILE to the path of the cluster secret}
