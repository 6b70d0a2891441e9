{{- if .Values.backup.claim }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "althing.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs would block all later ones.
      activeDeadlineSeconds: 3000
      template:
        metadata:
          labels: {{- include "althing.labels" . | nindent 12 }}
        spec:
          {{- include "althing.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - {{- include "althing.container" (list . "backup") | nindent 14 }}
              env:
                {{- include "althing.clientEnv" . | nindent 16 }}
                - { name: FOLDER, value: "{{ .Release.Name }}.{{ .Release.Namespace }}" }
                - { name: KEEP, value: {{ int .Values.backup.keep | quote }} }
              volumeMounts:
                - { name: backup, mountPath: /mnt/backup }
                {{- if .Values.tls.serverSecret }}
                - { name: server, mountPath: /mnt/server, readOnly: true }
                {{- end }}
          volumes:
            - name: backup
              persistentVolumeClaim: { claimName: {{ quote .Values.backup.claim }} }
            {{- with .Values.tls.serverSecret }}
            - { name: server, secret: { secretName: {{ quote . }} } }
            {{- end }}
{{- end }}
