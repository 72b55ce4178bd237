{{/* The fields that name cairn's image in a container. */}}
{{- define "cairn.image" -}}
{{- $image := .Values.image -}}
{{- if kindIs "string" $image -}}
image: {{ quote $image }}
{{- else -}}
{{- $tag := $image.tag | default .Chart.AppVersion | required "this chart was not packaged and has no version: set image.tag" -}}
image: "{{ $image.repository }}:{{ $tag }}"
imagePullPolicy: {{ $image.pullPolicy }}
{{- end -}}
{{- end -}}

{{/* The fields that all pods have. Takes the root, the pod's values and its node selector. */}}
{{- define "cairn.pod" -}}
{{- $pod := index . 1 -}}
priorityClassName: {{ quote $pod.priorityClassName }}
{{- with $pod.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with index . 2 }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with (first .).Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "cairn.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{/* The fields that all sidecars have. Takes the root, the sidecar's key in the values, and its arguments. */}}
{{- define "cairn.sidecar" -}}
{{- $values := (first .).Values -}}
{{- $key := index . 1 -}}
image: {{ index $values.sidecars $key | quote }}
args:
  - --csi-address=/csi/csi.sock
  - --v={{ $values.sidecarLogLevel }}
  {{- range concat (index . 2) (index $values.sidecarArgs $key | default list) }}
  - {{ quote . }}
  {{- end }}
resources: {{ toJson $values.sidecarResources }}
{{ include "cairn.unprivileged" . }}
{{- end -}}

{{/* A liveness probe. Takes the root and the fields of httpGet. */}}
{{- define "cairn.probe" -}}
{{- $probes := (first .).Values.probes -}}
{{- if $probes.enabled -}}
livenessProbe: {{ omit $probes "enabled" | merge (dict "httpGet" (set (last .) "path" "/healthz")) | toJson }}
{{- end -}}
{{- end -}}

{{/* The sidecar that turns a driver's probe into a CSI call. */}}
{{- define "cairn.prober" -}}
{{- if .Values.probes.enabled -}}
- name: liveness-probe
  {{- include "cairn.sidecar" (list . "livenessProbe" (list "--http-endpoint=:9808" (printf "--probe-timeout=%vs" .Values.probes.timeoutSeconds))) | nindent 2 }}
  volumeMounts: [{name: socket, mountPath: /csi}]
{{- end -}}
{{- end -}}

{{/* Each of the following is "true" if that part is installed, and empty if not. */}}

{{- define "cairn.snapshots" -}}
{{- if and .Values.snapshots (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") }}true{{ end -}}
{{- end -}}

{{- define "cairn.groupSnapshots" -}}
{{- if and .Values.groupSnapshots (include "cairn.snapshots" .) -}}
{{- $apis := .Capabilities.APIVersions -}}
{{- if $apis.Has "groupsnapshot.storage.k8s.io/v1" -}}
true
{{- else if or ($apis.Has "groupsnapshot.storage.k8s.io/v1beta1") ($apis.Has "groupsnapshot.storage.k8s.io/v1beta2") -}}
{{- fail "the cluster's group snapshot CRDs are too old for the snapshotter: upgrade them and the snapshot-controller to 8.6, or set groupSnapshots=false" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* An installation that has node drivers and no device pods uses the nodes' own services, and has no Secret for such pods. */}}
{{- define "cairn.device" -}}
{{- if eq (toString .Values.device.enabled) "auto" -}}
{{- $namespace := .Release.Namespace -}}
{{- if or (lookup "apps/v1" "DaemonSet" $namespace "cairn-csi-device") (not (lookup "apps/v1" "DaemonSet" $namespace "cairn-csi-node")) }}true{{ end -}}
{{- else if .Values.device.enabled }}true{{ end -}}
{{- end -}}

{{/* "true" if the cluster is known to have two nodes for the controller. Kubernetes' own taints are temporary. */}}
{{- define "cairn.twoWorkers" -}}
{{- $workers := 0 -}}
{{- range $node := (lookup "v1" "Node" "" "").items -}}
{{- $fits := true -}}
{{- range $node.spec.taints -}}
{{- if not (hasPrefix "node.kubernetes.io/" .key) }}{{ $fits = false }}{{ end -}}
{{- end -}}
{{- range $label, $value := $.Values.controllerNodeSelector -}}
{{- if ne (get ($node.metadata.labels | default dict) $label) $value }}{{ $fits = false }}{{ end -}}
{{- end -}}
{{- if $fits }}{{ $workers = add1 $workers }}{{ end -}}
{{- end -}}
{{- if ge $workers 2 }}true{{ end -}}
{{- end -}}
