{{- define "diloco.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if contains $name .Release.Name -}}
{{- printf "%s-operator" (.Release.Name | trunc 41 | trimSuffix "-") -}}
{{- else -}}
{{- printf "%s-%s-operator" (.Release.Name | trunc 20 | trimSuffix "-") ($name | trunc 20 | trimSuffix "-") -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "diloco.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: operator
{{- end -}}

{{- define "diloco.labels" -}}
{{ include "diloco.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: diloco
{{- if not .Values.plainManifests }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}
{{- end -}}

{{- define "diloco.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "diloco.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{/* kubernetes, openshift, autopilot or eks-auto. Autopilot cannot be told from other GKE clusters reliably, so it is never detected. */}}
{{- define "diloco.platform" -}}
{{- $other := ternary "eks-auto" "kubernetes" (.Capabilities.APIVersions.Has "eks.amazonaws.com/v1/NodeClass") -}}
{{- .Values.platform | default (ternary "openshift" $other (.Capabilities.APIVersions.Has "security.openshift.io/v1")) -}}
{{- end -}}

{{/* An egress rule for DNS. Policies see the port of the server's pod, which is 5353 on OpenShift. */}}
{{- define "diloco.dnsRule" -}}
- ports:   # DNS
  - {port: 53, protocol: UDP}
  - {port: 53, protocol: TCP}
  {{- if eq (include "diloco.platform" .) "openshift" }}
  - {port: 5353, protocol: UDP}
  - {port: 5353, protocol: TCP}
  {{- end }}
{{- end -}}

{{/* A list of texts as CEL has it: 'a', 'b' */}}
{{- define "diloco.quoted" -}}
{{- range $i, $text := . }}{{ if $i }}, {{ end }}'{{ $text }}'{{ end -}}
{{- end -}}

{{/* Name of an image: (dict "root" . "image" .Values.images.operator) */}}
{{- define "diloco.image" -}}
{{- $images := .root.Values.images -}}
{{- with $images.registry }}{{ . | trimSuffix "/" }}/{{ end -}}
{{- .image.repository -}}
{{- if .image.digest }}@{{ .image.digest }}{{ else }}:{{ default .root.Chart.AppVersion $images.tag }}{{ end -}}
{{- end -}}

{{/* What the operator may do with jobs and what it makes of them, in every namespace that it serves. Secrets are only ever
made, never read: a job's token is known to its own pods, and follows from the key beside the lease. */}}
{{- define "diloco.jobRules" -}}
- apiGroups: [diloco.dev]
  resources: [decoupleddilocojobs]
  verbs: [list, watch, patch, delete]
- apiGroups: [diloco.dev]
  resources: [decoupleddilocojobs/status]
  verbs: [patch]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [services, configmaps]
  verbs: [list, watch, create, patch]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
- apiGroups: [apps]
  resources: [statefulsets]   # A new job's first one is deleted if its model needs more shards or larger volumes.
  verbs: [list, watch, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [create, patch]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [create, patch]
- apiGroups: [""]
  resources: [events]   # What node autoscalers and the kubelet say about pods that do not run yet.
  verbs: [list, watch]
- apiGroups: [resource.k8s.io]
  resources: [resourceclaimtemplates]   # To count a learner's GPUs, and to give an evaluator one.
  verbs: [list, watch, create, patch]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
{{- with .Values.exposeTypes }}
- apiGroups: [""]
  resources: [services]
  verbs: [delete]
{{- if has "Ingress" . }}
- apiGroups: [networking.k8s.io]
  resources: [ingresses]
  verbs: [create, patch, delete]
{{- end }}
{{- if has "Gateway" . }}
- apiGroups: [gateway.networking.k8s.io]
  resources: [httproutes]
  verbs: [get, create, patch, delete]
{{- end }}
{{- end }}
{{- $groups := dict "kubernetes" "scheduling.k8s.io" "volcano" "scheduling.volcano.sh" "coscheduling" "scheduling.x-k8s.io" }}
{{- range .Values.gangSchedulers }}
- apiGroups: [{{ get $groups . }}]
  resources: [podgroups]
  verbs: [create, patch, delete]
{{- end }}
{{- if eq .Values.operator.statusVia "proxy" }}
- apiGroups: [""]
  resources: [pods/proxy]
  verbs: [get, create]
{{- end }}
{{- end -}}
