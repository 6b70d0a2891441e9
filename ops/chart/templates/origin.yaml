# Pod 0 makes this immutable when it creates the cluster, and then never creates another.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-origin
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "althing.labels" . | nindent 4 }}
  # The volumes outlast the release too.
  annotations: { helm.sh/resource-policy: keep }
data:
  fixed: {{ include "althing.fixed" . | quote }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-member
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "althing.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-origin
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "althing.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ .Release.Name }}-origin]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-origin
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "althing.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-origin }
subjects:
  - { kind: ServiceAccount, name: {{ .Release.Name }}-member }
