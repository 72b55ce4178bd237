apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-csi-controller
  namespace: {{ .Release.Namespace }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: cairn-csi-controller}
  template:
    metadata:
      labels: {app: cairn-csi-controller}
    spec:
      serviceAccountName: cairn-csi-controller
      priorityClassName: system-cluster-critical
      {{- with .Values.controllerNodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      initContainers:
        # The controller updates its trust list at run time, so it needs a writable copy of the credentials.
        - name: login
          image: {{ .Values.image }}
          command: [sh, -c, "mkdir -p /home/.config/cairn/logins/this && cp -L /login/* /home/.config/cairn/logins/this"]
          volumeMounts:
            - {name: login, mountPath: /login, readOnly: true}
            - {name: home, mountPath: /home}
      containers:
        - name: driver
          image: {{ .Values.image }}
          args: [csi, --controller, --endpoint, "unix:///csi/csi.sock"]
          env:
            - {name: HOME, value: /home}
            - {name: GOMEMLIMIT, value: 64MiB}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: home, mountPath: /home}
        - name: provisioner
          image: {{ .Values.sidecars.provisioner }}
          args: ["--csi-address=/csi/csi.sock", --leader-election, --feature-gates=Topology=true, --enable-capacity, --capacity-ownerref-level=2, --default-fstype=ext4, --extra-create-metadata]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: attacher
          image: {{ .Values.sidecars.attacher }}
          args: ["--csi-address=/csi/csi.sock", --leader-election]
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: resizer
          image: {{ .Values.sidecars.resizer }}
          args: ["--csi-address=/csi/csi.sock", --leader-election, --feature-gates=VolumeAttributesClass=true]
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- if .Values.snapshots }}
        - name: snapshotter
          image: {{ .Values.sidecars.snapshotter }}
          args: ["--csi-address=/csi/csi.sock", --leader-election{{ if .Values.groupSnapshots }}, --feature-gates=CSIVolumeGroupSnapshot=true{{ end }}]
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- end }}
        {{- if .Values.changedBlocks }}
        - name: snapshot-metadata
          image: {{ .Values.sidecars.snapshotMetadata }}
          args: ["--csi-address=/csi/csi.sock", --port=50051, --tls-cert=/tls/tls.crt, --tls-key=/tls/tls.key]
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
          secret: {secretName: {{ .Values.login }}}
