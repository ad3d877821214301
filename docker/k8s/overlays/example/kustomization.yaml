# An example overlay to copy: five nodes in their own namespace, an image from your registry, and larger volumes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kvgossip
resources:
  - namespace.yaml
  - ../../base
replicas:
  - name: kvgossip
    count: 5
images:
  - name: kvgossip
    newName: registry.example/kvgossip
    newTag: 0.18.0.dev0
patches:
  - target:
      kind: StatefulSet
      name: kvgossip
    patch: |-
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 50Gi
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: KVGOSSIP_TUNING_EXCHANGE_INTERVAL_MS
          value: "5000"
