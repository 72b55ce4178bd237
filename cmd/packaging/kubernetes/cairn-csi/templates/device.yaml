{{- include "cairn.completeValues" . -}}
{{- if include "cairn.device" . }}
{{- $device := .Values.device }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cairn-csi-device
  namespace: {{ .Release.Namespace }}
spec:
  # The new pod stands by before the old one stops, and then takes over its devices.
  # For that reason the pod declares no port: the two would conflict.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  minReadySeconds: 10
  selector:
    matchLabels: {app: cairn-csi-device}
  template:
    metadata:
      labels: {app: cairn-csi-device, app.kubernetes.io/name: cairn-csi}
    spec:
      {{- include "cairn.pod" (list . $device .Values.nodeSelector) | nindent 6 }}
      automountServiceAccountToken: false
      # The kernel's NBD interface exists only in the node's network namespace.
      hostNetwork: true
      dnsPolicy: Default
      terminationGracePeriodSeconds: 35
      containers:
        - name: device
          {{- include "cairn.image" . | nindent 10 }}
          args:
            - device
            - serve
            - --node=$(NODE)
            - --login=/etc/cairn/login
            - {{ printf "--service=%s" .Values.service | quote }}
            {{- if .Values.probes.enabled }}
            - --health=127.0.0.1:{{ $device.healthPort }}
            {{- end }}
            {{- range $device.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources: {{ toJson $device.resources }}
          securityContext: {privileged: true, runAsUser: 0, readOnlyRootFilesystem: true}
          {{- include "cairn.probe" (list . (dict "host" "127.0.0.1" "port" $device.healthPort)) | nindent 10 }}
          volumeMounts:
            - {name: login, mountPath: /etc/cairn/login, readOnly: true}
            - {name: service, mountPath: {{ quote .Values.service }}}
            - {name: dev, mountPath: /dev}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
      volumes:
        - name: login
          secret: {secretName: {{ quote $device.login }}, defaultMode: 256} # 0400
        - name: service
          hostPath: {path: {{ quote .Values.service }}, type: DirectoryOrCreate}
        - name: dev
          hostPath: {path: /dev, type: Directory}
        - name: modules
          hostPath: {path: {{ quote $device.modulesDir }}}
{{- end }}
