{{- include "cairn.completeValues" . -}}
{{- $kubelet := clean .Values.kubeletDir }}
{{- $plugin := printf "%s/plugins/csi.cairnstore.github.io" $kubelet }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cairn-csi-node
  namespace: {{ .Release.Namespace }}
spec:
  selector:
    matchLabels: {app: cairn-csi-node}
  template:
    metadata:
      labels: {app: cairn-csi-node, app.kubernetes.io/name: cairn-csi}
    spec:
      serviceAccountName: cairn-csi-node
      {{- include "cairn.pod" (list . .Values.node .Values.nodeSelector) | nindent 6 }}
      # The sidecars connect to a socket of root, which a privileged container made.
      securityContext: {runAsUser: 0, seLinuxOptions: {type: spc_t}}
      containers:
        # This container only formats and mounts volumes. The device service carries the I/O.
        - name: driver
          {{- include "cairn.image" . | nindent 10 }}
          args: [csi, --node, $(NODE), --service, {{ quote .Values.service }}, --endpoint, "unix:///csi/csi.sock"]
          env:
            - name: NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: GOMEMLIMIT, value: 24MiB}
          resources: {{ toJson .Values.node.resources }}
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          {{- include "cairn.probe" (list . (dict "port" 9808)) | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: service, mountPath: {{ quote .Values.service }}}
            - {name: kubelet, mountPath: {{ quote $kubelet }}, mountPropagation: Bidirectional}
            - {name: dev, mountPath: /dev}
        {{- include "cairn.prober" . | nindent 8 }}
        - name: registrar
          {{- $args := list (printf "--kubelet-registration-path=%s/csi.sock" $plugin) "--timeout=30s" "--http-endpoint=:9810" }}
          {{- include "cairn.sidecar" (list . "registrar" $args) | nindent 10 }}
          {{- include "cairn.probe" (list . (dict "port" 9810)) | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - name: socket
          hostPath: {path: {{ quote $plugin }}, type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: "{{ $kubelet }}/plugins_registry", type: Directory}
        - name: kubelet
          hostPath: {path: {{ quote $kubelet }}, type: Directory}
        - name: service
          hostPath: {path: {{ quote .Values.service }}, type: DirectoryOrCreate}
        - name: dev
          hostPath: {path: /dev, type: Directory}
