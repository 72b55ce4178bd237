{{- include "cairn.completeValues" . -}}
{{- $class := .Values.storageClass }}
{{- if $class.create }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote $class.name }}
  {{- if $class.default }}
  annotations:
    storageclass.kubernetes.io/is-default-class: "true"
  {{- end }}
provisioner: csi.cairnstore.github.io
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: {{ $class.reclaimPolicy }}
{{- with $class.mountOptions }}
mountOptions: {{ toJson . }}
{{- end }}
parameters:
  csi.storage.k8s.io/fstype: {{ $class.fsType }}
  {{- range $name, $value := $class.parameters }}
  {{- /* A number in a values file is a float, and a large one would be printed with an exponent. */}}
  {{ $name }}: {{ kindIs "float64" $value | ternary (toJson $value) $value | quote }}
  {{- end }}
{{- end }}
{{- $class = .Values.snapshotClass }}
{{- if and $class.create (include "cairn.snapshots" .) }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote $class.name }}
  {{- if $class.default }}
  annotations:
    snapshot.storage.kubernetes.io/is-default-class: "true"
  {{- end }}
driver: csi.cairnstore.github.io
deletionPolicy: {{ $class.deletionPolicy }}
{{- end }}
{{- if and $class.create (include "cairn.groupSnapshots" .) }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: {{ quote $class.name }}
  {{- if $class.default }}
  annotations:
    groupsnapshot.storage.kubernetes.io/is-default-class: "true"
  {{- end }}
driver: csi.cairnstore.github.io
deletionPolicy: {{ $class.deletionPolicy }}
{{- end }}
