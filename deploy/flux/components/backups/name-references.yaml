# Declares that a variable of the job names a Service, so that kustomize applies namePrefix to it.
nameReference:
  - kind: Service
    version: v1
    fieldSpecs:
      - kind: CronJob
        path: spec/jobTemplate/spec/template/spec/containers/env/value
