# Gives every pod a stable address; peers use it, clients use inferadb-ledger-client.
apiVersion: v1
kind: Service
metadata:
  name: inferadb-ledger
  namespace: inferadb
  labels:
    app.kubernetes.io/name: inferadb-ledger
    app.kubernetes.io/part-of: inferadb
spec:
  clusterIP: None
  # The initial members must resolve each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: inferadb-ledger
  ports:
    - name: grpc
      port: 50051
      targetPort: grpc
      appProtocol: kubernetes.io/h2c
    - name: http
      port: 9090
      targetPort: http
