{{- /* What the operator's account may do, enforced by the API server: whatever a job's template asks for, and whoever has got hold of
that account. */ -}}
{{- /* Whether a pod uses no Secret whose name matches this pattern: an expression about `variables.spec`. */ -}}
{{- define "diloco.mountsNone" -}}
{{- $hidden := printf ".orValue('').matches('%s')" . -}}
variables.spec.?volumes.orValue([]).all(v, !v.?secret.?secretName{{ $hidden }} && !v.?csi.?nodePublishSecretRef.?name{{ $hidden }} && v.?projected.?sources.orValue([]).all(s, !s.?secret.?name{{ $hidden }}))
{{- " && " -}}
variables.containers.all(c, c.?env.orValue([]).all(e, !e.?valueFrom.?secretKeyRef.?name{{ $hidden }}) && c.?envFrom.orValue([]).all(e, !e.?secretRef.?name{{ $hidden }}))
{{- end -}}
{{- if .Values.podPolicy.enabled }}
{{- $name := include "diloco.fullname" . }}
{{- $account := printf "system:serviceaccount:%s:%s" .Release.Namespace (include "diloco.serviceAccount" .) }}
{{- $capabilities := concat (list "NET_BIND_SERVICE") .Values.podPolicy.capabilities }}
{{- $volumes := concat (list "configMap" "csi" "downwardAPI" "emptyDir" "ephemeral" "image" "persistentVolumeClaim" "projected" "secret") .Values.podPolicy.volumes }}
{{- $mounted := list }}
{{- range $volumes }}{{ $mounted = append $mounted (printf "has(v.%s)" .) }}{{ end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-objects
  labels:
    {{- include "diloco.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: ["", apps, policy, networking.k8s.io, gateway.networking.k8s.io, resource.k8s.io]
      apiVersions: ["*"]
      resources: [resourceclaimtemplates, pods, services, configmaps, persistentvolumeclaims, secrets, statefulsets, poddisruptionbudgets, networkpolicies, ingresses, httproutes]
      operations: [CREATE, UPDATE, DELETE]
  matchConditions:
  - {name: operator, expression: {{ printf "request.userInfo.username == '%s'" $account | quote }}}
  # The key that tokens are made from is the operator's own.
  - {name: not-its-key, expression: {{ printf "!(request.resource.resource == 'secrets' && request.namespace == '%s' && object.metadata.name == '%s-key' && object.type == 'Opaque')" .Release.Namespace $name | quote }}}
  validations:
  - expression: {{ printf "!(request.namespace in [%s])" (include "diloco.quoted" .Values.podPolicy.forbiddenNamespaces) | quote }}
    messageExpression: "'the operator may not touch anything in namespace ' + request.namespace"
    reason: Forbidden
  - expression: "object == null || 'diloco.dev/job' in object.metadata.?labels.orValue({})"
    message: the operator may only make what belongs to a job
    reason: Forbidden
  - expression: "oldObject == null || 'diloco.dev/job' in oldObject.metadata.?labels.orValue({})"
    message: the operator may only change and delete what belongs to a job
    reason: Forbidden
  # The claims that a failover leaves behind are deleted in time. The claims with results must stay.
  - expression: "object != null || request.resource.resource != 'persistentvolumeclaims' || oldObject.metadata.?labels['diloco.dev/role'].orValue('') == 'syncer'"
    message: the operator may only delete the claims of syncers
    reason: Forbidden
  # What belongs to a job goes with it. Results stay; what a StatefulSet has made goes with that, and a pod's Secret with the pod.
  - expression: "object == null || request.resource.resource == 'persistentvolumeclaims' || object.metadata.?ownerReferences.orValue([]).exists(o, o.kind in ['DecoupledDiLoCoJob', 'StatefulSet', 'Pod'])"
    message: the operator may only make what a job owns
    reason: Forbidden
  # The cluster writes the token of any account into a Secret of another type, and a pod could then mount it.
  - expression: "request.resource.resource != 'secrets' || object == null || object.type == 'Opaque'"
    message: the operator may only make Secrets of type Opaque
    reason: Forbidden
  # A Service with addresses from outside takes over what is sent there, and a selector without a job reaches other pods.
  {{- $public := "" }}
  {{- with .Values.exposeTypes }}
  {{- $public = printf " || (object.spec.type in ['ClusterIP'%s] && object.spec.ports.all(p, p.targetPort == 7003))" (ternary ", 'LoadBalancer'" "" (has "LoadBalancer" .)) }}
  {{- end }}
  - expression: "request.resource.resource != 'services' || object == null || ((object.spec.?clusterIP.orValue('') == 'None'{{ $public }}) && !has(object.spec.externalIPs) && 'diloco.dev/job' in object.spec.?selector.orValue({}))"
    message: the operator may only make Services without an address or of exposeTypes, for pods of jobs
    reason: Forbidden
  {{- if .Values.exposeTypes }}
  - expression: "request.resource.resource != 'ingresses' || object == null || (!has(object.spec.defaultBackend) && object.spec.rules.all(r, r.http.paths.all(p, p.backend.service.name == object.metadata.labels['diloco.dev/job'] + '-public')))"
    message: the operator may only route to the public Service of a job
    reason: Forbidden
  - expression: "request.resource.resource != 'httproutes' || object == null || object.spec.rules.all(r, r.backendRefs.all(b, b.name == object.metadata.labels['diloco.dev/job'] + '-public'))"
    message: the operator may only route to the public Service of a job
    reason: Forbidden
  # Snippets run as configuration of the shared ingress controller.
  - expression: "request.resource.resource != 'ingresses' || object == null || object.metadata.?annotations.orValue({}).all(key, !key.contains('snippet'))"
    message: syncer.expose.annotations may not contain snippets
    reason: Forbidden
  {{- end }}
  - expression: "request.resource.resource != 'networkpolicies' || object == null || 'diloco.dev/job' in object.spec.?podSelector.?matchLabels.orValue({})"
    message: the operator may only make network policies for pods of jobs
    reason: Forbidden
  - expression: "request.resource.resource != 'poddisruptionbudgets' || object == null || 'diloco.dev/job' in object.spec.?selector.?matchLabels.orValue({})"
    message: the operator may only make disruption budgets for pods of jobs
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-objects
  labels:
    {{- include "diloco.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}-objects
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-pods
  annotations:
    # `diloco check --cluster` reads this.
    diloco.dev/service-accounts: {{ .Values.podPolicy.serviceAccounts | toJson | quote }}
  labels:
    {{- include "diloco.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], resources: [pods], operations: [CREATE, UPDATE]}
    - {apiGroups: [apps], apiVersions: ["*"], resources: [statefulsets], operations: [CREATE, UPDATE]}
  matchConditions:
  - {name: operator, expression: {{ printf "request.userInfo.username == '%s'" $account | quote }}}
  variables:
  - {name: spec, expression: "request.resource.resource == 'pods' ? object.spec : object.spec.template.spec"}
  - {name: annotations, expression: "(request.resource.resource == 'pods' ? object : object.spec.template).?metadata.?annotations.orValue({})"}
  - {name: containers, expression: "variables.spec.containers + variables.spec.?initContainers.orValue([])"}
  - {name: security, expression: "variables.containers.filter(c, has(c.securityContext)).map(c, c.securityContext)"}
  # What can be said for the pod as a whole, too.
  - {name: confinement, expression: "variables.security.map(s, dyn(s)) + (has(variables.spec.securityContext) ? [dyn(variables.spec.securityContext)] : [])"}
  validations:
  {{- if not .Values.podPolicy.hostAccess }}
  - expression: "!variables.spec.?hostNetwork.orValue(false) && !variables.spec.?hostPID.orValue(false) && !variables.spec.?hostIPC.orValue(false)"
    message: "a job's pods may not use the node's network or processes (hostNetwork, hostPID, hostIPC)"
  - expression: "variables.spec.?volumes.orValue([]).all(v, !has(v.hostPath))"
    message: "a job's pods may not mount folders of the node (hostPath)"
  # The node mounts the others with its own rights: disks and shares that the namespace was never given.
  - expression: {{ printf "variables.spec.?volumes.orValue([]).all(v, has(v.hostPath) || %s)" (join " || " $mounted) | quote }}
    message: {{ printf "a job's pods may only mount volumes of the kinds %s (podPolicy.volumes)" (join ", " $volumes) | quote }}
  - expression: "variables.containers.all(c, c.?ports.orValue([]).all(p, p.?hostPort.orValue(0) == 0))"
    message: "a job's pods may not listen on the node (hostPort)"
  - expression: "variables.security.all(s, !s.?privileged.orValue(false) && !s.?allowPrivilegeEscalation.orValue(false) && s.?procMount.orValue('Default') == 'Default')"
    message: "a job's containers may not be privileged, nor gain privileges (privileged, allowPrivilegeEscalation, procMount)"
  - expression: "variables.confinement.all(s, s.?seccompProfile.?type.orValue('') != 'Unconfined' && s.?appArmorProfile.?type.orValue('') != 'Unconfined' && !s.?windowsOptions.?hostProcess.orValue(false))"
    message: "a job's containers may not run unconfined (seccompProfile, appArmorProfile, hostProcess)"
  # The API server turns the AppArmor annotation into the field only in a pod, and a StatefulSet's pods are not the operator's requests.
  # Kubelets before 1.27 read the seccomp annotations.
  - expression: "variables.annotations.all(key, !key.matches('^(container[.]apparmor[.]security[.]beta|(container[.])?seccomp[.]security[.]alpha)[.]kubernetes[.]io/') || variables.annotations[key] != 'unconfined')"
    message: "a job's containers may not run unconfined (AppArmor and seccomp annotations)"
  # The device injectors of NRI and GKE, and CRI-O, hand out what these name.
  - expression: "variables.annotations.all(key, !key.matches('^((cdi-devices|devices|mounts)[.](nri[.]io|noderesource[.]dev|gke[.]io)/|io[.]kubernetes[.]cri-o[.]Devices)'))"
    message: "a job's pods may not ask for devices or folders of the node in annotations"
  - expression: "variables.confinement.all(s, s.?seLinuxOptions.?user.orValue('') == '' && s.?seLinuxOptions.?role.orValue('') == '' && s.?seLinuxOptions.?type.orValue('') in ['', 'container_t', 'container_init_t', 'container_kvm_t', 'container_engine_t'])"
    message: "a job's containers may not choose their SELinux user and role, nor a type but those for containers (seLinuxOptions)"
  # The kubelet asks, from the node.
  - expression: "variables.containers.all(c, [?c.?livenessProbe, ?c.?readinessProbe, ?c.?startupProbe, ?c.?lifecycle.?postStart, ?c.?lifecycle.?preStop].all(h, h.?httpGet.?host.orValue('') == '' && h.?tcpSocket.?host.orValue('') == ''))"
    message: "probes and hooks of a job's containers may not name another host"
  - expression: {{ printf "variables.security.all(s, s.?capabilities.?add.orValue([]).all(c, c in [%s]))" (include "diloco.quoted" $capabilities) | quote }}
    message: {{ printf "a job's containers may add no capabilities but %s (podPolicy.capabilities)" (join ", " $capabilities) | quote }}
  {{- end }}
  - expression: {{ printf "variables.spec.?serviceAccountName.orValue('default') in [%s]" (include "diloco.quoted" (concat (list "default") .Values.podPolicy.serviceAccounts)) | quote }}
    messageExpression: "'a job may not use service account ' + variables.spec.serviceAccountName + ' (podPolicy.serviceAccounts)'"
  # Who may make jobs beside the operator would get its rights, and every other job's secret.
  {{- $secrets := printf "^%s-key$" $name }}
  {{- if not .Values.plainManifests }}{{ $secrets = printf "%s|^sh[.]helm[.]release[.]" $secrets }}{{ end }}{{/* Helm keeps a copy of the key. */}}
  - expression: {{ printf "request.namespace != '%s' || (%s)" .Release.Namespace (include "diloco.mountsNone" $secrets) | quote }}
    message: "a job may not use the operator's Secrets"
  - expression: {{ printf "request.namespace != '%s' || variables.spec.?serviceAccountName.orValue('default') != '%s'" .Release.Namespace (include "diloco.serviceAccount" .) | quote }}
    message: "a job may not use the operator's service account"
  # A failover changes the owner of running syncers. The API server keeps a pod's nodeName from changing.
  - expression: "variables.spec.?nodeName.orValue('') == '' || (request.resource.resource == 'pods' && request.operation == 'UPDATE')"
    message: "a job's pods are placed by a scheduler (nodeName)"
  - expression: "variables.spec.?tolerations.orValue([]).all(t, t.?key.orValue('') != '' && !t.key.startsWith('node-role.kubernetes.io/'))"
    message: "a job's pods may not tolerate every taint, nor those of control planes"
  - expression: "!variables.spec.?priorityClassName.orValue('').startsWith('system-')"
    message: "a job's pods may not have a priority of the system (priorityClassName)"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-pods
  labels:
    {{- include "diloco.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}-pods
  validationActions: [Deny]
{{- end }}
