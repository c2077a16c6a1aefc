apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
labels:
  - pairs:
      app.kubernetes.io/environment: staging
# The platform admits images only from this registry.
images:
  - name: inferadb/ledger
    newName: ghcr.io/inferadb/ledger
patches:
  - target:
      kind: StatefulSet
      name: inferadb-ledger
    patch: |-
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value:
          requests: {cpu: 500m, memory: 512Mi}
          limits: {cpu: 1000m, memory: 1Gi}
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 10Gi
