{{- define "althing.labels" -}}
app.kubernetes.io/name: althing
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "althing.memberLabels" -}}
{{ include "althing.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "althing.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "althing.endpoint" -}}
http{{ if .Values.tls.serverSecret }}s{{ end -}}
://{{ .Release.Name }}.{{ include "althing.domain" . }}:2379
{{- end }}

{{/* The settings that are part of the cluster's data. */}}
{{- define "althing.fixed" -}}
clusterDomain {{ .Values.clusterDomain -}}
, tls.peerSecret {{ empty .Values.tls.peerSecret | ternary "off" "on" -}}
, rootPasswordSecret {{ empty .Values.rootPasswordSecret | ternary "off" "on" }}
{{- end }}

{{- define "althing.pod" -}}
automountServiceAccountToken: false
# The links of a Service named `etcd` would look like settings.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }
  {{- with .Values.podSecurityContext }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* Takes the context and the name of a script. Kubernetes reads `$$` as a plain `$`. */}}
{{- define "althing.container" -}}
{{- $chart := first . -}}
name: {{ last . }}
image: {{ required "set `image` to an image from ops/Dockerfile" $chart.Values.image | quote }}
command:
  - bash
  - -c
  - |
    {{- printf "scripts/%s.sh" (last .) | $chart.Files.Get | replace "$" "$$" | nindent 4 }}
resources: {{ toJson $chart.Values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "althing.clientEnv" -}}
- { name: ETCDCTL_ENDPOINTS, value: {{ include "althing.endpoint" . | quote }} }
{{- if .Values.tls.serverSecret }}
- { name: ETCDCTL_CACERT, value: /mnt/server/ca.crt }
- { name: ETCDCTL_CERT, value: /mnt/server/tls.crt }
- { name: ETCDCTL_KEY, value: /mnt/server/tls.key }
{{- end }}
{{- with .Values.rootPasswordSecret }}
- { name: ETCDCTL_USER, value: root }
- name: ETCDCTL_PASSWORD
  valueFrom: { secretKeyRef: { name: {{ quote . }}, key: password } }
{{- end }}
{{- end }}

{{- define "althing.memberEnv" -}}
{{- $client := empty .Values.tls.serverSecret | ternary "http" "https" }}
{{- $peer := empty .Values.tls.peerSecret | ternary "http" "https" }}
{{- $host := printf "$(ETCD_NAME).%s-peers.%s" .Release.Name (include "althing.domain" .) -}}
- { name: ETCD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
- { name: ETCD_DATA_DIR, value: /var/lib/althing/data }
# 0.0.0.0 includes IPv6 where the pod has it.
- { name: ETCD_LISTEN_CLIENT_URLS, value: "{{ $client }}://0.0.0.0:2379" }
- { name: ETCD_LISTEN_PEER_URLS, value: "{{ $peer }}://0.0.0.0:2380" }
- { name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381" }
- { name: ETCD_ADVERTISE_CLIENT_URLS, value: "{{ $client }}://{{ $host }}:2379" }
- { name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "{{ $peer }}://{{ $host }}:2380" }
- { name: ETCD_INITIAL_CLUSTER_STATE, value: existing }
- { name: ETCD_INITIAL_CLUSTER_TOKEN, value: "{{ .Release.Name }}.{{ .Release.Namespace }}" }
- { name: ETCD_AUTO_COMPACTION_MODE, value: {{ .Values.compaction.mode }} }
- { name: ETCD_AUTO_COMPACTION_RETENTION, value: {{ quote .Values.compaction.retention }} }
{{- if .Values.tls.serverSecret }}
- { name: ETCD_CERT_FILE, value: /mnt/server/tls.crt }
- { name: ETCD_KEY_FILE, value: /mnt/server/tls.key }
{{- end }}
{{- if .Values.tls.requireClientCertificates }}
- { name: ETCD_TRUSTED_CA_FILE, value: /mnt/server/ca.crt }
{{- end }}
{{- if .Values.tls.peerSecret }}
- { name: ETCD_PEER_CERT_FILE, value: /mnt/peer/tls.crt }
- { name: ETCD_PEER_KEY_FILE, value: /mnt/peer/tls.key }
- { name: ETCD_PEER_TRUSTED_CA_FILE, value: /mnt/peer/ca.crt }
{{- end }}
{{- range $name, $value := .Values.env }}
- { name: {{ quote $name }}, value: {{ quote $value }} }
{{- end }}
{{ include "althing.clientEnv" . }}
{{- end }}

{{- define "althing.memberMounts" -}}
- { name: data, mountPath: /var/lib/althing }
- { name: tmp, mountPath: /tmp }
{{- if .Values.tls.serverSecret }}
- { name: server, mountPath: /mnt/server, readOnly: true }
{{- end }}
{{- if .Values.tls.peerSecret }}
- { name: peer, mountPath: /mnt/peer, readOnly: true }
{{- end }}
{{- end }}
