{{/*
`helm upgrade --reuse-values` replaces this chart's defaults with those of the installed one. If that is chart 0.2, this adds
the values that it lacks, and replaces its default sidecars. Templates cannot read values.yaml, so defaults.yaml links to it.
*/}}
{{- define "cairn.completeValues" -}}
{{- if not .Values.sidecars.livenessProbe -}}
{{- $old := list "provisioner:v5.2.0" "attacher:v4.8.0" "resizer:v1.13.1" "snapshotter:v8.2.0" "node-driver-registrar:v2.13.0" -}}
{{- range $name, $image := .Values.sidecars -}}
{{- if has (trimPrefix "registry.k8s.io/sig-storage/csi-" $image) $old }}{{ $_ := unset $.Values.sidecars $name }}{{ end -}}
{{- end -}}
{{- range $key, $value := mergeOverwrite (.Files.Get "defaults.yaml" | fromYaml) .Values -}}
{{- $_ := set $.Values $key $value -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The top-level values that this chart does not use. A parent chart sets the last two. */}}
{{- define "cairn.unknownValues" -}}
{{- $unknown := keys .Values | sortAlpha -}}
{{- range concat (.Files.Get "defaults.yaml" | fromYaml | keys) (list "enabled" "global") }}{{ $unknown = without $unknown . }}{{ end -}}
{{- join ", " $unknown -}}
{{- end -}}
