# Writes a nightly snapshot of the whole cluster to a dedicated volume, verifies it, and keeps the newest 14. List this
# directory under `components:` of an environment. Copy the files off-site, so that they survive the loss of the cluster.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configurations:
  - name-references.yaml
resources:
  - cronjob.yaml
  - volume.yaml
