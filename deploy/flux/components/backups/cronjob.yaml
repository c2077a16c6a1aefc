apiVersion: batch/v1
kind: CronJob
metadata:
  name: inferadb-ledger-backup
  namespace: inferadb
  labels:
    app.kubernetes.io/name: inferadb-ledger-backup
    app.kubernetes.io/instance: inferadb-ledger-backup
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: backup
    app.kubernetes.io/part-of: inferadb
    app.kubernetes.io/managed-by: kustomize
spec:
  schedule: "17 2 * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            app.kubernetes.io/name: inferadb-ledger-backup
            app.kubernetes.io/instance: inferadb-ledger-backup
            app.kubernetes.io/version: v0.1.0
            app.kubernetes.io/component: backup
            app.kubernetes.io/part-of: inferadb
            app.kubernetes.io/managed-by: kustomize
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
            - name: backup
              image: inferadb/ledger:v0.1.0
              command: ["/bin/sh", "-ec"]
              args:
                - |
                  cd /backups
                  # Remove leftovers of earlier jobs that were killed or produced a corrupt file.
                  rm -rf ledger-*.part ledger-*.bad .ledger-cli-*
                  file="ledger-$(date -u +%Y%m%dT%H%M%SZ).tar.gz"
                  ledger-cli snapshot create "$file"
                  # A corrupt file must not push a good one out of the newest 14.
                  ledger-cli snapshot verify "$file" || { mv "$file" "$file.bad"; exit 1; }
                  # Always keep the new file, even if a wrong clock gave others later names.
                  ls -1 ledger-*.tar.gz | grep -vxF "$file" | sort -r | tail -n +14 | xargs -r rm -f --
              env:
                # The bare service name, so that kustomize finds it and adds its prefix (name-references.yaml).
                - name: SERVICE
                  value: inferadb-ledger-client
                - name: LEDGER_ENDPOINTS
                  value: $(SERVICE):50051
                # A new pod may have to wait for its network.
                - name: LEDGER_DEADLINE
                  value: 1m
              resources:
                requests:
                  cpu: 100m
                  memory: 128Mi
                limits:
                  cpu: 1000m
                  memory: 512Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: ["ALL"]
              volumeMounts:
                - name: backups
                  mountPath: /backups
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: inferadb-ledger-backups
