{{- if ne (empty .Values.restore.claim) (empty .Values.restore.file) }}
  {{- fail "set both restore.claim and restore.file, or neither" }}
{{- end }}
{{- if and .Values.tls.requireClientCertificates (not .Values.tls.serverSecret) }}
  {{- fail "tls.requireClientCertificates needs tls.serverSecret" }}
{{- end }}
{{- with .Values.compaction }}
  {{- if and (eq .mode "revision") (not (regexMatch "^[0-9]+$" .retention)) }}
    {{- fail "compaction.mode=revision needs a count as compaction.retention" }}
  {{- end }}
{{- end }}
{{- range $name, $_ := .Values.env }}
  {{- if regexMatch "^ETCD_(NAME|DATA_DIR|CONFIG_FILE|FORCE_NEW|INITIAL_|QUOTA_)" $name }}
    {{- fail (print "the chart controls " $name "; see quotaBytes, replicas and restore") }}
  {{- end }}
{{- end }}

{{- $replicas := int .Values.replicas }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if .Values.shrinkTo }}
  {{- if ne (int .Values.shrinkTo) $replicas }}
    {{- fail "shrinkTo differs from replicas; set it to 0" }}
  {{- end }}
{{- else if lt $replicas (dig "spec" "replicas" 0 $running | int) }}
  {{- fail (print
    "a stopped member still counts for the quorum. Run `etcdctl member remove` for "
    .Release.Name "-" $replicas " and above, upgrade with shrinkTo=" $replicas
    ", and then delete their claims") }}
{{- end }}

{{- /* A rollout ignores pods that are down already, and the disruption budget too. */}}
{{- $down := list }}
{{- $staying := min $replicas (dig "spec" "replicas" 0 $running | int) | int }}
{{- range $ordinal := until $staying }}
  {{- $name := print $.Release.Name "-" $ordinal }}
  {{- $isReady := false }}
  {{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $name) }}
    {{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
  {{- end }}
  {{- if not $isReady }}{{ $down = append $down $name }}{{ end }}
{{- end }}
{{- if and $down (lt (len $down) $staying) (not .Values.holdPods) }}
  {{- fail (print
    "a rollout would stop a further member while " (join ", " $down) " is not ready. Wait for "
    "it, or upgrade with holdPods=true and delete that pod") }}
{{- end }}

{{- $origin := lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-origin") }}
{{- if $origin.immutable }}
  {{- if ne $origin.data.fixed (include "althing.fixed" .) }}
    {{- fail (print
      "this cluster has " $origin.data.fixed
      ". To change that, restore a backup into a new release") }}
  {{- end }}
  {{- if and .Values.restore.file (ne .Values.restore.file $origin.data.restored) }}
    {{- fail "this cluster exists, and a restore replaces no data. Restore into a new release" }}
  {{- end }}
{{- end }}
