# Creates a namespace for locks and a service account with the permissions that leasehold needs.
# In a shared namespace, these permissions would also give access to other programs' Leases.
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
