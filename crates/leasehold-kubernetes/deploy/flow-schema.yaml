# This optional manifest gives leasehold's requests their own priority level. By default, service
# accounts share the `workload-low` level, where a flood of requests can delay session renewals.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: leasehold
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 20
    limitResponse:
      type: Queue
      queuing: {queues: 16, handSize: 4, queueLengthLimit: 50}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: leasehold
spec:
  matchingPrecedence: 1000
  priorityLevelConfiguration: {name: leasehold}
  distinguisherMethod: {type: ByUser}
  rules:
    - subjects:
        - kind: ServiceAccount
          serviceAccount: {name: controller, namespace: default}
      resourceRules:
        - apiGroups: [coordination.k8s.io]
          resources: [leases]
          namespaces: [locks]
          verbs: ["*"]
