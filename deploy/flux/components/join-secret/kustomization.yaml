# Requires a shared secret for joining the cluster. List this directory under `components:` of an environment, and create
# the secret first:
#   openssl rand -hex 32 > join-secret
#   kubectl -n inferadb create secret generic inferadb-ledger-join --from-file=join-secret
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: StatefulSet
      name: inferadb-ledger
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: LEDGER_JOIN_SECRET_FILE
          value: /etc/ledger/join/join-secret
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value:
          name: join-secret
          mountPath: /etc/ledger/join
          readOnly: true
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: join-secret
          secret:
            secretName: inferadb-ledger-join
            defaultMode: 0440
