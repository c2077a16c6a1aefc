# Allowed traffic to and from the nodes, for any cluster that enforces network policies. Kubelet probes
# come from the pod's own host, which is always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: inferadb-ledger
  namespace: inferadb
  labels:
    app.kubernetes.io/name: inferadb-ledger
    app.kubernetes.io/part-of: inferadb
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: inferadb-ledger
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: inferadb-engine
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: inferadb-control
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: inferadb-ledger-backup
      ports:
        - port: 50051
          protocol: TCP
    # Other nodes.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: inferadb-ledger
      ports:
        - port: 50051
          protocol: TCP
    # Metrics, for a Prometheus of any namespace.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - port: 9090
          protocol: TCP
  # Restricts outbound traffic, so that a node cannot be tricked into dialing an external address.
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: inferadb-ledger
      ports:
        - port: 50051
          protocol: TCP
    # DNS, to any destination: some clusters resolve names on the pod's own host.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
