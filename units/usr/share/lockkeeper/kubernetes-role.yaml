# An account for lockkeeper's hook kubectl, with the least rights that work; see docs/kubernetes.md.
apiVersion: v1
kind: ServiceAccount
metadata: {name: lockkeeper, namespace: kube-system}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: lockkeeper
  namespace: kube-system
  annotations: {kubernetes.io/service-account.name: lockkeeper}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lockkeeper}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [apps], resources: [daemonsets], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: lockkeeper}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: lockkeeper}
subjects: [{kind: ServiceAccount, name: lockkeeper, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lockkeeper, namespace: kube-node-lease}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lockkeeper, namespace: kube-node-lease}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lockkeeper}
subjects: [{kind: ServiceAccount, name: lockkeeper, namespace: kube-system}]
