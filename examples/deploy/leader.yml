# Only the leader runs /app/serve. If it loses leadership, the container exits with 74, restarts and
# campaigns again, waiting for the service if it is down.
# Remove `command` if your program calls `Election::lead` itself.
apiVersion: apps/v1
kind: Deployment
metadata: { name: worker }
spec:
  replicas: 2
  selector:
    matchLabels: { app: worker }
  template:
    metadata:
      labels: { app: worker }
    spec:
      shareProcessNamespace: true # lets the pod reap orphaned processes
      terminationGracePeriodSeconds: 30 # longer than your program takes to shut down
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: worker }
      containers:
        # Do not tie readiness to leadership: a rolling update would wait forever for the new pod.
        - name: worker
          image: your-image:1
          command: [leasehold, elect, worker, --value, "$(POD)", --, /app/serve]
          env:
            - name: LEASEHOLD_URL
              valueFrom: { secretKeyRef: { name: coordination, key: url } }
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          securityContext: # meets the "restricted" Pod Security Standard
            runAsNonRoot: true
            runAsUser: 65534
            runAsGroup: 65534
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
