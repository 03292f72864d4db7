# The Job's name, which contains the scheduled time, identifies the occurrence. This gives a retried
# pod the same occurrence, even after midnight. A manually created Job is a separate occurrence.
apiVersion: batch/v1
kind: CronJob
metadata: { name: nightly }
spec:
  schedule: "0 2 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 6
      template:
        spec:
          restartPolicy: Never
          containers:
            - name: job
              image: your-image:1
              # Without --wait, an outage would fail each pod within seconds and use up the retries.
              # Without --retention, the record of every run would be kept forever.
              command: [leasehold, once, nightly, --occurrence, "$(JOB)", --wait, 6h, --retention, 30d, --, /app/job]
              env:
                - name: LEASEHOLD_URL
                  valueFrom: { secretKeyRef: { name: coordination, key: url } }
                - name: JOB
                  valueFrom:
                    fieldRef: { fieldPath: "metadata.labels['batch.kubernetes.io/job-name']" }
              securityContext: # meets the "restricted" Pod Security Standard
                runAsNonRoot: true
                runAsUser: 65534
                runAsGroup: 65534
                allowPrivilegeEscalation: false
                capabilities: { drop: [ALL] }
                seccompProfile: { type: RuntimeDefault }
