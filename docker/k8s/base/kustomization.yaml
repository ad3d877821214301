# kvgossip as a StatefulSet. Create its three Secrets (docs/operations/containers.md), then run: kubectl apply -k docker/k8s/base
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - statefulset.yaml
  - service-peers.yaml
  - service-redis.yaml
  - service.yaml
  - poddisruptionbudget.yaml
  - networkpolicy.yaml
labels:
  - pairs:
      app.kubernetes.io/part-of: kvgossip
images:
  - name: kvgossip
    newTag: 0.18.0.dev0
