/* Describes a job's pods and objects in the virtual cluster, without what depends on their history. */
#ifndef DL_TESTS_UNIT_CLUSTER_SNAPSHOT_H
#define DL_TESTS_UNIT_CLUSTER_SNAPSHOT_H

#include <ctype.h>

#include "common/env.h"
#include "tests/unit/virtual_cluster.h"

struct snapshot {
    int count;
    struct entry {
        char *text;
        int id;
        bool is_learner;
    } entries[PROCESSES_MAX];
};

static inline bool is_history(const cJSON *item)
{
    static const char *const keys[] = {
        "status", "uid", "resourceVersion", "creationTimestamp", "generation", "nodeName", "updateStrategy",
        OP_LABEL_LEARNER, OP_LABEL_INCARNATION, OP_LABEL_REVISION, OP_ANNOTATION_TEMPLATE, OP_ANNOTATION_REVISION,
        OP_ANNOTATION_GENERATION, OP_ANNOTATION_TOKEN, OP_ANNOTATION_ORDER, DL_ENV_LEARNER, "PET_RDZV_ID",
        /* These matter only until the pod is placed. */
        "maxSkew",

        "preferredDuringSchedulingIgnoredDuringExecution",
        /* A StatefulSet's claim template is immutable, so the claims themselves are resized. */
        "volumeClaimTemplates", DL_ENV_VOLUME_BYTES,
        /* It counts how often the job was resumed. */
        DL_ENV_ATTEMPT};
    const char *key = item->string != NULL ? item->string : dl_json_text(item, "name", "");
    for (size_t i = 0; i < DL_COUNT_OF(keys); i++) {
        if (strcmp(key, keys[i]) == 0) {
            return true;
        }
    }
    return false;
}

/* Writes a line for each value. Names lose their digits, which are ids and incarnations. */
static inline void describe(const cJSON *item, struct dl_buf *out)
{
    if (is_history(item)) {
        return;
    }
    for (const cJSON *child = item->child; child != NULL; child = child->next) {
        describe(child, out);
    }
    if (cJSON_IsObject(item) || cJSON_IsArray(item)) {
        return;
    }
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(item);
    bool is_name = strstr(text, "demo-") != NULL || strstr(text, "learner-") != NULL;
    dl_buf_printf(out, "%s=", item->string != NULL ? item->string : "");
    for (const char *c = text; *c != 0; c++) {
        dl_buf_append(out, c, is_name && isdigit(*c) ? 0 : 1);
    }
    dl_buf_puts(out, "\n");
}

/* The headless Service of learners with several pods stays, since the operator has no right to delete Services. */
static inline bool is_unused_service(const struct object *object)
{
    bool is_unused = strcmp(object->name, "demo-learner") == 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        is_unused = is_unused && label_of(pod, OP_LABEL_PODS)[0] == 0;
    }
    return is_unused;
}

static inline void take_snapshot(struct snapshot *snapshot)
{
    static const struct op_resource *const kinds[] = {
        &op_res_pods,          &op_res_config_maps,        &op_res_services,
        &op_res_stateful_sets, &op_res_disruption_budgets, &op_res_network_policies,
        &op_res_ingresses,     &op_res_http_routes};
    /* A suspended job keeps its objects for later, and a new one has none yet. */
    size_t kind_count = cJSON_IsTrue(at(job()->json, "spec", "suspend")) ? 1 : DL_COUNT_OF(kinds);
    snapshot->count = 0;
    for (size_t k = 0; k < kind_count; k++) {
        EACH_OBJECT(it, kinds[k])
        {
            if (is_unused_service(it)) {
                continue;
            }
            const cJSON *parts[] = {at(it->json, "metadata", "name"), at(it->json, "metadata", "labels"),
                                    at(it->json, "metadata", "annotations"), dl_json_member(it->json, "spec"),
                                    at(it->json, "data", "job.json")};
            struct dl_buf buf;
            dl_buf_init(&buf, DL_SPEC_BYTES_MAX);
            dl_buf_printf(&buf, "%s ", kinds[k]->kind);
            for (size_t i = 0; i < DL_COUNT_OF(parts); i++) {
                if (parts[i] != NULL) {
                    describe(parts[i], &buf);
                }
            }
            snapshot->entries[snapshot->count++] = (struct entry){dl_buf_take(&buf), it->id, has_role(it, "learner")};
        }
    }
}

static inline void release_snapshot(struct snapshot *snapshot)
{
    while (snapshot->count > 0) {
        free(snapshot->entries[--snapshot->count].text);
    }
}

/* Counts the entries with this text whose objects were created up to `id_max`. */
static inline int count_alike(const struct snapshot *snapshot, const char *text, int id_max)
{
    int count = 0;
    for (const struct entry *it = snapshot->entries; it < snapshot->entries + snapshot->count; it++) {
        count += it->id <= id_max && strcmp(it->text, text) == 0;
    }
    return count;
}

/* Whether `whole` has every entry of `part` at least as often. If not, this prints the first line that none matches. */
static inline bool includes(const struct snapshot *whole, const struct snapshot *part, const char *complaint)
{
    for (const struct entry *it = part->entries; it < part->entries + part->count; it++) {
        if (count_alike(whole, it->text, INT32_MAX) >= count_alike(part, it->text, INT32_MAX)) {
            continue;
        }
        size_t line = 0;
        for (const struct entry *other = whole->entries; other < whole->entries + whole->count; other++) {
            for (size_t i = 0; it->text[i] != 0 && it->text[i] == other->text[i]; i++) {
                line = it->text[i] == '\n' ? DL_MAX(line, i + 1) : line;
            }
        }
        printf("%s %.*s with %.*s\n", complaint, (int)strcspn(it->text, "\n"), it->text,
               (int)strcspn(it->text + line, "\n"), it->text + line);
        return false;
    }
    return true;
}

#endif
