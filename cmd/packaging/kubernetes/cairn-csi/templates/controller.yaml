{{- include "cairn.completeValues" . -}}
{{- /* The driver ends a call after 2 minutes, with a reason; the sidecars wait a little longer. */}}
{{- $common := list "--leader-election" "--leader-election-retry-period=2s" "--timeout=150s" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-csi-controller
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ .Values.controller.replicas }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels: {app: cairn-csi-controller}
  template:
    metadata:
      labels: {app: cairn-csi-controller, app.kubernetes.io/name: cairn-csi}
    spec:
      serviceAccountName: cairn-csi-controller
      {{- include "cairn.pod" (list . .Values.controller .Values.controllerNodeSelector) | nindent 6 }}
      # A failed node's replica waits for a free node: beside the other, one failure would end both.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          {{- if not (include "cairn.twoWorkers" .) }}
          nodeTaintsPolicy: Honor # no replica waits for a tainted node, such as the control plane's
          {{- end }}
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app: cairn-csi-controller}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532}
      initContainers:
        # The controller updates its trust list at run time, so it needs a writable copy of the credentials.
        - name: login
          {{- include "cairn.image" . | nindent 10 }}
          command: [sh, -ec, 'umask 077; to=/home/.config/cairn/logins/this; mkdir -p $to; cd /login; for f in *; do cat "$f" >"$to/$f"; done']
          resources: {{ toJson .Values.controller.resources }}
          {{- include "cairn.unprivileged" . | nindent 10 }}
          volumeMounts:
            - {name: login, mountPath: /login, readOnly: true}
            - {name: home, mountPath: /home}
      containers:
        - name: driver
          {{- include "cairn.image" . | nindent 10 }}
          args: [csi, --controller, --endpoint, "unix:///csi/csi.sock"{{ if .Values.controller.deleteLostPods }}, --delete-lost-pods{{ end }}]
          env:
            - {name: HOME, value: /home}
            - {name: GOMEMLIMIT, value: 64MiB}
          resources: {{ toJson .Values.controller.resources }}
          {{- include "cairn.unprivileged" . | nindent 10 }}
          {{- if .Values.probes.enabled }}
          # The first probe succeeds when the driver has reached the cairn cluster.
          startupProbe:
            httpGet: {path: /healthz, port: 9808}
            periodSeconds: 3
            timeoutSeconds: {{ .Values.probes.timeoutSeconds }}
            failureThreshold: 200
          {{- include "cairn.probe" (list . (dict "port" 9808)) | nindent 10 }}
          {{- end }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: home, mountPath: /home}
        {{- include "cairn.prober" . | nindent 8 }}
        # The provisioner and the resizer turn on VolumeAttributesClass if the cluster serves it.
        - name: provisioner
          {{- $args := list "--retry-interval-max=1m" "--strict-topology" "--enable-capacity" "--capacity-ownerref-level=2" "--default-fstype=ext4" "--extra-create-metadata" }}
          {{- include "cairn.sidecar" (list . "provisioner" (concat $common $args)) | nindent 10 }}
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          volumeMounts: [{name: socket, mountPath: /csi}]
        # A pod's failover waits for the attacher, so that retries soon.
        - name: attacher
          {{- include "cairn.sidecar" (list . "attacher" (append $common "--retry-interval-max=5s")) | nindent 10 }}
          volumeMounts: [{name: socket, mountPath: /csi}]
        # Volumes grow while in use, so the resizer need not watch pods.
        - name: resizer
          {{- include "cairn.sidecar" (list . "resizer" (concat $common (list "--retry-interval-max=1m" "--handle-volume-inuse-error=false"))) | nindent 10 }}
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- if include "cairn.snapshots" . }}
        - name: snapshotter
          {{- $args = concat $common (list "--retry-interval-max=1m" "--extra-create-metadata") }}
          {{- if include "cairn.groupSnapshots" . }}
          {{- $args = append $args "--feature-gates=CSIVolumeGroupSnapshot=true" }}
          {{- end }}
          {{- include "cairn.sidecar" (list . "snapshotter" $args) | nindent 10 }}
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- end }}
        {{- if .Values.changedBlocks }}
        - name: snapshot-metadata
          {{- include "cairn.sidecar" (list . "snapshotMetadata" (list "--port=50051" "--tls-cert=/tls/tls.crt" "--tls-key=/tls/tls.key")) | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: tls, mountPath: /tls, readOnly: true}
        {{- end }}
      volumes:
        {{- if .Values.changedBlocks }}
        - name: tls
          secret: {secretName: cairn-csi-changed-blocks}
        {{- end }}
        - name: socket
          emptyDir: {}
        - name: home
          emptyDir: {medium: Memory}
        - name: login
          secret: {secretName: {{ quote .Values.login }}}
