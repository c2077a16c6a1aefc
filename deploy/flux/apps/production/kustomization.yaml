apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
labels:
  - pairs:
      app.kubernetes.io/environment: production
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
          requests: {cpu: 1000m, memory: 1Gi}
          limits: {cpu: 2000m, memory: 2Gi}
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 50Gi
      # The cluster's operator creates this class: fast disks, reclaimPolicy Retain.
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: ledger-storage
      # Two replicas on one host would be lost together.
      - op: replace
        path: /spec/template/spec/affinity/podAntiAffinity
        value:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: inferadb-ledger
