# A namespace for the locks, and a service account with the rights that leasehold needs. Rights on
# `leases` also cover the Leases of other programs, so the locks get a namespace of their own.
apiVersion: v1
kind: Namespace
metadata:
  name: locks
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: controller
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: leasehold
  namespace: locks
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: leasehold
  namespace: locks
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: leasehold}
subjects:
  - {kind: ServiceAccount, name: controller, namespace: default}
