/* Renders the Service, Ingress and HTTPRoute of spec.syncer.expose. Each syncer has a gateway port that accepts TLS
 * or plain HTTP and forwards to any shard, so one Service over all syncers is enough. */
#include <stdio.h>
#include <string.h>

#include "operator/render/objects_internal.h"

#define HTTPS_PORT 443
#define HTTP_PORT 80 /* Behind a proxy. Some controllers would expect a public certificate on a backend's port 443. */

bool op_expose_needs(enum dl_expose_type type, enum op_owned owned)
{
    return (owned == OP_OWNED_PUBLIC && type != DL_EXPOSE_NONE) ||
           (owned == OP_OWNED_INGRESS && type == DL_EXPOSE_INGRESS) ||
           (owned == OP_OWNED_ROUTE && type == DL_EXPOSE_GATEWAY);
}

static void annotate(const struct dl_expose_spec *expose, cJSON *root)
{
    op_tree_set(op_tree_object(root, "metadata"), "annotations", cJSON_Parse(expose->annotations_json));
}

static void set_unless_empty(cJSON *parent, const char *key, const char *value)
{
    if (value[0] != 0) {
        op_tree_text(parent, key, value);
    }
}

static void name_service(const struct op_render *render, cJSON *reference)
{
    char name[OP_CHILD_NAME_MAX];
    op_owned_name(OP_OWNED_PUBLIC, render->spec->name, render->job_uid, name);
    op_tree_text(reference, "name", name);
}

void op_render_public_service(const struct op_render *render, cJSON *root)
{
    const struct dl_expose_spec *expose = &render->spec->syncer.expose;
    bool is_backend = expose->type == DL_EXPOSE_INGRESS || expose->type == DL_EXPOSE_GATEWAY;
    cJSON *spec = op_tree_object(root, "spec"), *port = op_tree_append(op_tree_array(spec, "ports"));
    op_tree_text(spec, "type", expose->type == DL_EXPOSE_LOAD_BALANCER ? "LoadBalancer" : "ClusterIP");
    op_tree_text(op_tree_object(spec, "selector"), OP_LABEL_JOB, render->spec->name);
    op_tree_text(op_tree_object(spec, "selector"), OP_LABEL_ROLE, "syncer");
    if (render->spec->syncer.shards == 1) { /* No other gateway can tell sites how far the syncer has loaded. */
        op_tree_bool(spec, "publishNotReadyAddresses", true);
    }
    op_tree_text(port, "name", is_backend ? "http" : "tls");
    op_tree_text(port, "protocol", "TCP");
    op_tree_number(port, "port", is_backend ? HTTP_PORT : HTTPS_PORT);
    op_tree_number(port, "targetPort", OP_GATEWAY_PORT);
    if (expose->type == DL_EXPOSE_GATEWAY) {
        op_tree_text(port, "appProtocol", "kubernetes.io/ws");
    }
    if (expose->type == DL_EXPOSE_LOAD_BALANCER) {
        set_unless_empty(spec, "loadBalancerClass", expose->class_name);
    }
    annotate(expose, root); /* Also behind an Ingress, since some controllers read a backend's timeouts from here. */
}

void op_render_ingress(const struct op_render *render, cJSON *root)
{
    const struct dl_expose_spec *expose = &render->spec->syncer.expose;
    cJSON *spec = op_tree_object(root, "spec"), *tls = op_tree_append(op_tree_array(spec, "tls"));
    annotate(expose, root);
    set_unless_empty(spec, "ingressClassName", expose->class_name);
    op_tree_set(tls, "hosts", cJSON_CreateStringArray((const char *const[]){expose->host}, 1));
    set_unless_empty(tls, "secretName", expose->tls_secret_name);
    cJSON *rule = op_tree_append(op_tree_array(spec, "rules"));
    op_tree_text(rule, "host", expose->host);
    cJSON *path = op_tree_append(op_tree_array(op_tree_object(rule, "http"), "paths"));
    op_tree_text(path, "path", "/");
    op_tree_text(path, "pathType", "Prefix");
    cJSON *service = op_tree_object(op_tree_object(path, "backend"), "service");
    name_service(render, service);
    op_tree_number(op_tree_object(service, "port"), "number", HTTP_PORT);
}

void op_render_route(const struct op_render *render, cJSON *root)
{
    const struct dl_expose_spec *expose = &render->spec->syncer.expose;
    cJSON *spec = op_tree_object(root, "spec"), *parent = op_tree_append(op_tree_array(spec, "parentRefs"));
    annotate(expose, root);
    const char *slash = strchr(expose->gateway, '/');
    if (slash != NULL) {
        char namespace[DL_SPEC_TEXT_MAX];
        snprintf(namespace, sizeof namespace, "%.*s", (int)(slash - expose->gateway), expose->gateway);
        op_tree_text(parent, "namespace", namespace);
    }
    op_tree_text(parent, "name", slash != NULL ? slash + 1 : expose->gateway);
    op_tree_set(spec, "hostnames", cJSON_CreateStringArray((const char *const[]){expose->host}, 1));
    cJSON *backend = op_tree_append(op_tree_array(op_tree_append(op_tree_array(spec, "rules")), "backendRefs"));
    name_service(render, backend);
    op_tree_number(backend, "port", HTTP_PORT);
}
