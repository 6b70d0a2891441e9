apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "althing.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-peers
  # After a full stop, no member becomes ready alone.
  podManagementPolicy: Parallel
  {{- if .Values.holdPods }}
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  {{- else }}
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  {{- end }}
  selector:
    matchLabels: {{- include "althing.memberLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "althing.memberLabels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "althing.pod" . | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-member
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "althing.memberLabels" . | nindent 20 }}
      {{- end }}
      initContainers:
        - {{- include "althing.container" (list . "prepare") | nindent 10 }}
          env:
            {{- include "althing.memberEnv" . | nindent 12 }}
            - { name: RESTORE_FILE, value: {{ default "" .Values.restore.file | quote }} }
            - { name: PEERS, value: {{ .Release.Name }}-peers.{{ include "althing.domain" . }} }
            - name: ORIGIN_URL
              value: https://kubernetes.default.svc/api/v1/namespaces/
                {{- .Release.Namespace }}/configmaps/{{ .Release.Name }}-origin
          volumeMounts:
            {{- include "althing.memberMounts" . | nindent 12 }}
            - { name: account, mountPath: /mnt/account, readOnly: true }
            {{- if .Values.restore.claim }}
            - { name: restore, mountPath: /mnt/restore, readOnly: true }
            {{- end }}
      containers:
        - {{- include "althing.container" (list . "serve") | nindent 10 }}
          env:
            {{- include "althing.memberEnv" . | nindent 12 }}
            - { name: QUOTA_BYTES, value: {{ int64 .Values.quotaBytes | quote }} }
            - { name: MEMORY_BYTES, valueFrom: { resourceFieldRef: { resource: limits.memory } } }
          volumeMounts: {{- include "althing.memberMounts" . | nindent 12 }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # A restart brings no quorum back, so only readiness asks for one.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
        {{- with .Values.tls.serverSecret }}
        - { name: server, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.tls.peerSecret }}
        - { name: peer, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.restore.claim }}
        - { name: restore, persistentVolumeClaim: { claimName: {{ quote . }}, readOnly: true } }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        # Kubernetes refuses a change here, which also stops the output of `helm template`.
        annotations: { althing/fixed: {{ include "althing.fixed" . | quote }} }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ quote .Values.storage.size }} } }
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "althing.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "althing.memberLabels" . | nindent 6 }}
