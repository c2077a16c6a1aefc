# Enables TLS for client connections, with the certificate in the secret `inferadb-ledger-tls`.
# List this directory under `components:` of an environment, after `backups`. Create the certificate first, for example with
# cert-manager. If you changed the namespace, the cluster domain or the name prefix, change them here too:
#   apiVersion: cert-manager.io/v1
#   kind: Certificate
#   metadata: { name: inferadb-ledger, namespace: inferadb }
#   spec:
#     secretName: inferadb-ledger-tls
#     issuerRef: { kind: ClusterIssuer, name: YOUR_ISSUER }
#     usages: [server auth, client auth]
#     uris: ["spiffe://inferadb/ledger"]
#     dnsNames:
#       - "*.inferadb-ledger.inferadb.svc.cluster.local"
#       - inferadb-ledger-client.inferadb.svc.cluster.local
#       - inferadb-ledger-client.inferadb.svc
#       - inferadb-ledger-client.inferadb
#       - inferadb-ledger-client
#       - ledger.inferadb.svc.cluster.local
#       - ledger.inferadb
#       - ledger
#       - localhost
#     ipAddresses: ["127.0.0.1"]
# With authorization enabled, the nodes' identity is then `cert:spiffe://inferadb/ledger`.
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
          name: LEDGER_TLS_DIR
          value: /etc/ledger/tls
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value:
          name: tls
          mountPath: /etc/ledger/tls
          readOnly: true
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: tls
          secret:
            secretName: inferadb-ledger-tls
            defaultMode: 0440
  # The backup job, if the environment has one, uses the same certificate as the nodes.
  - target:
      kind: CronJob
      name: inferadb-ledger-backup
    patch: |-
      - op: add
        path: /spec/jobTemplate/spec/template/spec/containers/0/env/-
        value:
          name: LEDGER_TLS_DIR
          value: /etc/ledger/tls
      - op: add
        path: /spec/jobTemplate/spec/template/spec/containers/0/volumeMounts/-
        value:
          name: tls
          mountPath: /etc/ledger/tls
          readOnly: true
      - op: add
        path: /spec/jobTemplate/spec/template/spec/volumes/-
        value:
          name: tls
          secret:
            secretName: inferadb-ledger-tls
            defaultMode: 0440
