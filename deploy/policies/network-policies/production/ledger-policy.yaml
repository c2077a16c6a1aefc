# Allowed traffic to and from the nodes, for clusters with Cilium. Kubelet probes come from the pod's own
# host, which Cilium allows.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: inferadb-ledger
  namespace: inferadb
  labels:
    app.kubernetes.io/name: inferadb-ledger
    app.kubernetes.io/part-of: inferadb
spec:
  endpointSelector:
    matchLabels:
      app.kubernetes.io/name: inferadb-ledger
  ingress:
    # Clients.
    - fromEndpoints:
        - matchLabels:
            app.kubernetes.io/name: inferadb-engine
        - matchLabels:
            app.kubernetes.io/name: inferadb-control
        - matchLabels:
            app.kubernetes.io/name: inferadb-ledger-backup
      toPorts:
        - ports:
            - port: "50051"
              protocol: TCP
    # Other nodes.
    - fromEndpoints:
        - matchLabels:
            app.kubernetes.io/name: inferadb-ledger
      toPorts:
        - ports:
            - port: "50051"
              protocol: TCP
    # Metrics. Without the expression, only a Prometheus in this namespace would match.
    - fromEndpoints:
        - matchLabels:
            app.kubernetes.io/name: prometheus
          matchExpressions:
            - key: io.kubernetes.pod.namespace
              operator: Exists
      toPorts:
        - ports:
            - port: "9090"
              protocol: TCP
  # Restricts outbound traffic, so that a node cannot be tricked into dialing an external address.
  egress:
    - toEndpoints:
        - matchLabels:
            app.kubernetes.io/name: inferadb-ledger
      toPorts:
        - ports:
            - port: "50051"
              protocol: TCP
    - toEndpoints:
        - matchLabels:
            io.kubernetes.pod.namespace: kube-system
            k8s-app: kube-dns
      toPorts:
        - ports:
            - port: "53"
              protocol: ANY
