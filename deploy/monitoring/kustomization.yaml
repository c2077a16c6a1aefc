apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: inferadb
generatorOptions:
  # Prometheus and Grafana mount them by name.
  disableNameSuffixHash: true
  labels:
    app.kubernetes.io/name: inferadb-ledger
    app.kubernetes.io/part-of: inferadb
configMapGenerator:
  - name: inferadb-ledger-rules
    files: [ledger.yaml=rules.yaml]
  - name: inferadb-ledger-dashboard
    files: [ledger.json=dashboard.json]
    options:
      labels:
        # The label that the sidecar of Grafana's Helm chart selects.
        grafana_dashboard: "1"
