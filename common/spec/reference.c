/* Writes docs/job-reference.md from the table of fields. */
#include "common/spec/reference.h"

#include <string.h>

#include "common/mem.h"
#include "common/spec/table.h"

static void allowed(const struct dl_field *field, struct dl_buf *out)
{
    switch (field->type) {
    case DL_FIELD_BOOL: dl_buf_puts(out, "true, false"); break;
    case DL_FIELD_U16:
    case DL_FIELD_U32:
    case DL_FIELD_U64:
    case DL_FIELD_I64:
        if (field->max > 4e18) {
            dl_buf_printf(out, "integer, at least %.0f", field->min);
        } else {
            dl_buf_printf(out, "integer, %.0f to %.0f", field->min, field->max);
        }
        dl_buf_puts(out, (field->flags & DL_FIELD_SUFFIXED) != 0 ? "; also as `500M`, `10B` or `1.5T`" : "");
        break;
    case DL_FIELD_F64: dl_buf_printf(out, "number, %g to %g", field->min, field->max); break;
    case DL_FIELD_ENUM:
        for (int v = 0; field->names[v] != NULL; v++) {
            dl_buf_printf(out, "%s`%s`", v > 0 ? ", " : "", field->names[v]);
        }
        break;
    case DL_FIELD_STRING: dl_buf_puts(out, "string"); break;
    case DL_FIELD_COUNT: dl_buf_printf(out, "count from 1 to %.0f, or \"1%%\" to \"100%%\"", field->max); break;
    case DL_FIELD_PATHS:
        dl_buf_printf(out, "list of at most %d %s", DL_SPEC_PATHS_MAX,
                      (field->flags & DL_FIELD_COMMAND) != 0 ? "strings" : "file names");
        break;
    case DL_FIELD_RAW: dl_buf_puts(out, "object"); break;
    }
}

static void table_head(struct dl_buf *out)
{
    dl_buf_puts(out, "| field | default | allowed | meaning |\n| --- | --- | --- | --- |\n");
}

static void row(const struct dl_field *field, struct dl_buf *out)
{
    bool is_required = (field->flags & DL_FIELD_REQUIRED) != 0;
    bool has_preset = field->preset != NULL && field->preset[0] != 0 && !dl_field_is_tunable(field);
    dl_buf_printf(out, "| `%s`%s | %s%s%s | ", field->path, (field->flags & DL_FIELD_FROZEN) != 0 ? " *" : "",
                  has_preset ? "`" : "",
                  has_preset                   ? field->preset
                  : is_required                ? "required"
                  : dl_field_is_tunable(field) ? "automatic"
                                               : "",
                  has_preset ? "`" : "");
    allowed(field, out);
    dl_buf_printf(out, " | %s |\n", field->text);
}

/* A field belongs to the longest section that its path begins with. */
static const struct section {
    const char *prefix, *title, *text;
} sections[] = {
    {"", "Lifecycle", "These fields are directly under `spec`."},
    {"training.", "training", "The training budget and general settings."},
    {"training.model.", "training.model", "The built-in transformer. Jobs with a custom trainer can omit it."},
    {"training.data.", "training.data", "[Data](built-in-trainer.md#data) for the built-in trainer."},
    {"training.innerOptimizer.", "training.innerOptimizer", "Optimizer settings of the built-in trainer."},
    {"sync.", "sync",
     "How learners and syncers exchange the model. [Model quality](quality.md#choosing-settings) "
     "says which fields to look at first."},
    {"syncer.", "syncer", "The processes that merge."},
    {"bucket.", "bucket", "Object storage for [checkpoints and final weights](checkpoints.md)."},
    {"evaluator.", "evaluator",
     "An [evaluator](kubernetes-reference.md#validation-loss) for your own script on Kubernetes. `diloco run` ignores "
     "these fields, and takes `--evaluator`."},
    {"learners.", "learners", "The number of learners."},
};

static const struct section *section_of(const char *path)
{
    const struct section *found = &sections[0];
    for (size_t i = 1; i < DL_COUNT_OF(sections); i++) {
        size_t length = strlen(sections[i].prefix);
        found = strncmp(path, sections[i].prefix, length) == 0 && length > strlen(found->prefix) ? &sections[i] : found;
    }
    return found;
}

void dl_spec_reference(struct dl_buf *out)
{
    dl_buf_puts(
        out,
        "# Job reference\n\n"
        "All fields of a job. Only `training.tokenBudget` is required, and the built-in trainer needs "
        "`training.data.paths`:\n\n"
        "    apiVersion: " DL_SPEC_API_VERSION "\n"
        "    kind: " DL_SPEC_KIND "\n"
        "    metadata: {name: first}\n"
        "    spec:\n"
        "      training:\n"
        "        tokenBudget: 2000000\n"
        "        data: {paths: [text.txt]}\n\n"
        "The same file runs on one machine (`diloco run`) and on a cluster (`kubectl apply`). A field that is "
        "unknown or invalid is rejected, with\n"
        "its path and what is allowed. `diloco check job.yaml` validates a job without running it. `crds/samples/` has "
        "examples.\n\n"
        "Fields marked * cannot change once the job exists. Numbers with a fraction may be quoted "
        "(`\"0.7\"`), but not durations in seconds\n"
        "and `sync.applyAlpha`.\n");
    for (size_t s = 0; s < DL_COUNT_OF(sections); s++) {
        dl_buf_printf(out, "\n## %s\n\n%s\n\n", sections[s].title, sections[s].text);
        table_head(out);
        for (size_t i = 0; i < dl_spec_field_count; i++) {
            if (section_of(dl_spec_fields[i].path) == &sections[s]) {
                row(&dl_spec_fields[i], out);
            }
        }
    }
    dl_buf_puts(out, "\n## learners.pools[]\n\n"
                     "Pools are groups of learners with their own pod templates, such as on-demand and spot. Without "
                     "pools there is one, named `default`.\n"
                     "`learners.replicas` is distributed in order, and the last pool takes what is left. So `kubectl "
                     "scale` resizes the last pool.\n\n");
    table_head(out);
    for (size_t i = 0; i < dl_pool_field_count; i++) {
        row(&dl_pool_fields[i], out);
    }
    dl_buf_puts(out, "\n## Rules between fields\n\n");
    for (size_t i = 0; i < dl_spec_rule_count; i++) {
        const char *at = dl_spec_rules[i].at; /* "spec.training": its rules name fields from there on. */
        const char *below = strncmp(at, "spec.", 5) == 0 ? at + 5 : "";
        dl_buf_printf(out, "- %s%s%s\n", below, below[0] != 0 ? ": " : "", dl_spec_rules[i].text);
    }
    dl_buf_puts(out, "\nThis page is generated from `common/spec/table.c`, the table that the parser reads: `make "
                     "manifests`.\n");
}
