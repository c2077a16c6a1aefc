# A pod that mounts the snapshot volume, for copying files from it. Apply it manually and delete it afterwards: the volume
# can be attached to only one host, so it may block the nightly job. The pod exits after an hour.
apiVersion: v1
kind: Pod
metadata:
  name: inferadb-ledger-backup-reader
  namespace: inferadb
  labels:
    app.kubernetes.io/name: inferadb-ledger-backup-reader
    app.kubernetes.io/instance: inferadb-ledger-backup-reader
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: backup
    app.kubernetes.io/part-of: inferadb
    app.kubernetes.io/managed-by: kubectl
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: reader
      image: inferadb/ledger:v0.1.0
      command: ["sleep", "3600"]
      resources:
        requests:
          cpu: 10m
          memory: 32Mi
        limits:
          cpu: 500m
          memory: 256Mi
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: ["ALL"]
      volumeMounts:
        - name: backups
          mountPath: /backups
          readOnly: true
  volumes:
    - name: backups
      persistentVolumeClaim:
        claimName: inferadb-ledger-backups
