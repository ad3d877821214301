# Lets cert-manager issue and renew the Secret kvgossip-tls: kubectl -n kvgossip apply -f docker/k8s/cert-manager.yaml
#
# Nodes trust every certificate from this CA, so do not use it for anything else.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kvgossip-start
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kvgossip-ca
spec:
  isCA: true
  commonName: kvgossip
  secretName: kvgossip-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
  issuerRef:
    name: kvgossip-start
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kvgossip
spec:
  ca:
    secretName: kvgossip-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kvgossip
spec:
  secretName: kvgossip-tls
  # Adjust these names if you use a different namespace.
  dnsNames:
    - kvgossip
    - kvgossip.kvgossip
    - kvgossip.kvgossip.svc
    - kvgossip.kvgossip.svc.cluster.local
    - kvgossip-redis
    - kvgossip-redis.kvgossip
    - kvgossip-redis.kvgossip.svc
    - kvgossip-redis.kvgossip.svc.cluster.local
    - "*.kvgossip-peers.kvgossip.svc"
    - "*.kvgossip-peers.kvgossip.svc.cluster.local"
  usages: [digital signature, server auth, client auth] # a node acts as both server and client
  privateKey:
    algorithm: ECDSA
  issuerRef:
    name: kvgossip
