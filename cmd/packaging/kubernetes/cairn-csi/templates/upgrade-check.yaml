{{- /* --reuse-values replaces this chart's defaults with those of the installed one. Helm renders files in reverse order, so this fails first. */}}
{{- if not .Values.device }}
{{- fail "--reuse-values keeps the old chart's defaults, which lack values that this chart needs: use --reset-then-reuse-values" }}
{{- end }}
