/* Writes the report of a time of disturbances, for people and for programs. */
#include "cli/chaos/chaos_report.h"

#include <math.h>
#include <stdlib.h>

#include "cli/run_folder/rundir.h"
#include "cli/view/evaluations.h"
#include "cli/view/measure.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/quantity.h"

/* --- beside an undisturbed run --- */

/* The share of its learners' time in which that run did not compute, from the status that it wrote last. */
static double overhead_of(const char *folder)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    cJSON *tree = NULL;
    snprintf(path, sizeof path, "%.*s/status.json", OP_PATH_MAX - 64, folder);
    if (dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, &err) != DL_OK ||
        dl_json_parse(text, size, &tree, &err) != DL_OK) {
        return NAN;
    }
    double possible = dl_json_double(tree, "possibleSeconds", 0);
    double overhead = possible > 0 ? 1 - dl_json_double(tree, "computedSeconds", 0) / possible : NAN;
    cJSON_Delete(tree);
    return fmax(overhead, 0);
}

enum dl_rc op_chaos_compare(struct op_chaos_record *record, const char *folder, struct dl_err *err)
{
    DL_AUTO_FREE struct op_view_point *points = NULL;
    uint32_t count = 0;
    if (!op_evaluations_read(folder, &points, &count)) {
        return dl_err_set(err, DL_ENOTFOUND,
                          "%s holds no validation losses (final/evaluations.jsonl): name the folder of a run", folder);
    }
    record->beside_overhead = overhead_of(folder);
    record->beside_loss = record->validation.known ? op_evaluations_at(points, count, record->validation.tokens) : NAN;
    return DL_OK;
}

/* --- for people --- */

const char *op_disturbance_who(const struct op_disturbance *disturbance, char out[32])
{
    snprintf(out, 32, "%s-%u", disturbance->is_of_syncer ? "syncer" : "learner", disturbance->id);
    return out;
}

static double seconds_of(const struct op_chaos_record *record)
{
    return record->end_ns != 0 ? (double)(record->end_ns - record->begin_ns) * 1e-9 : 0;
}

static void write_kinds(const struct op_chaos_record *record, FILE *out)
{
    for (int type = 0; type < OP_CHAOS_TYPE_COUNT; type++) {
        const struct op_chaos_kind *kind = &record->kinds[type];
        const char *name = op_chaos_name((enum op_chaos_type)type);
        if (kind->left_out[0] != 0) {
            fprintf(out, "  %-12s left out: %s\n", name, kind->left_out);
        }
        if (kind->count == 0) {
            continue;
        }
        fprintf(out, "  %-12s %u time%s", name, kind->count, kind->count == 1 ? "" : "s");
        if (kind->back > 0) {
            fprintf(out, "; worked again after %.1f s, at most %.1f s", kind->seconds_sum / kind->back,
                    kind->seconds_max);
        }
        if (kind->back < kind->count) {
            fprintf(out, "; %u not seen to work again", kind->count - kind->back);
        }
        fprintf(out, "\n");
    }
}

void op_chaos_report_text(const struct op_chaos_record *record, const struct op_chaos *plan, FILE *out)
{
    char went_on[DL_QUANTITY_MAX], mtbi[DL_QUANTITY_MAX];
    fprintf(out, "disturbed for %s", dl_seconds_text(seconds_of(record), went_on));
    if (plan->is_random) {
        fprintf(out, ", every %s on average (seed %llu)", dl_seconds_text(plan->mtbi_seconds, mtbi),
                (unsigned long long)plan->seed);
    }
    fprintf(out, "\n");
    write_kinds(record, out);
    double goodput = op_chaos_goodput(record), overhead = op_chaos_overhead(record);
    if (isfinite(goodput)) {
        fprintf(out, "goodput: learners computed in %.1f %% of the time that %u of them had", 100 * goodput,
                record->learners);
        if (isfinite(overhead)) {
            fprintf(out, "; without failures %.1f %%", 100 * (1 - overhead));
        }
        fprintf(out, "\n");
    }
    if (record->still_seconds_max > 0) {
        fprintf(out, "longest time in which no learner reported a step: %.2f s\n", record->still_seconds_max);
    }
    if (record->validation.known) {
        char tokens[DL_QUANTITY_MAX];
        fprintf(out, "validation loss: %.4f after %s tokens", record->validation.loss,
                dl_count_text((double)record->validation.tokens, tokens));
        if (isfinite(record->beside_loss)) {
            fprintf(out, "; the undisturbed run had %.4f (%+.1f %%)", record->beside_loss,
                    100 * (record->validation.loss / record->beside_loss - 1));
        }
        fprintf(out, "\n");
    }
}

/* --- for programs --- */

static void put_kinds(const struct op_chaos_record *record, struct dl_json_out *out)
{
    dl_json_array_begin(out, "kinds");
    for (int type = 0; type < OP_CHAOS_TYPE_COUNT; type++) {
        const struct op_chaos_kind *kind = &record->kinds[type];
        if (kind->count == 0 && kind->left_out[0] == 0) {
            continue;
        }
        dl_json_object_begin(out, NULL);
        dl_json_put_text(out, "kind", op_chaos_name((enum op_chaos_type)type));
        dl_json_put_u64(out, "count", kind->count);
        dl_json_put_u64(out, "recovered", kind->back);
        dl_json_put_double(out, "recoverySecondsMean", kind->back > 0 ? kind->seconds_sum / kind->back : NAN);
        dl_json_put_double(out, "recoverySecondsMax", kind->back > 0 ? kind->seconds_max : NAN);
        dl_json_put_text(out, "leftOut", kind->left_out[0] != 0 ? kind->left_out : NULL);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static void put_disturbances(const struct op_chaos_record *record, struct dl_json_out *out)
{
    dl_json_array_begin(out, "disturbances");
    for (uint32_t i = 0; i < record->count; i++) {
        const struct op_disturbance *disturbance = &record->disturbances[i];
        char who[32];
        dl_json_object_begin(out, NULL);
        dl_json_put_text(out, "kind", op_chaos_name(disturbance->type));
        dl_json_put_text(out, "who", op_disturbance_who(disturbance, who));
        dl_json_put_double(out, "seconds", disturbance->seconds);
        dl_json_put_double(out, "lastsSeconds", disturbance->lasts_seconds);
        dl_json_put_double(out, "recoverySeconds", disturbance->back_seconds >= 0 ? disturbance->back_seconds : NAN);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

/* The same figures that benchmarks keep. */
static void put_measures(const struct op_chaos_record *record, struct dl_json_out *out)
{
    double goodput = op_chaos_goodput(record), overhead = op_chaos_overhead(record);
    const struct dl_validation *validation = &record->validation;
    bool has_beside = validation->known && isfinite(record->beside_loss);
    dl_json_array_begin(out, "measures");
    op_measure_put(out, "goodput", goodput, "of the learners' time", "goodput without failures",
                   goodput / (1 - overhead));
    op_measure_put(out, "no_failure_overhead", overhead, "of the learners' time", NULL, 0);
    op_measure_put(out, "val_loss", validation->known ? validation->loss : NAN, "nats/token",
                   has_beside ? "an undisturbed run after as many tokens" : NULL,
                   validation->loss / record->beside_loss);
    op_measure_put(out, "longest_still", record->still_seconds_max, "s", NULL, 0);
    dl_json_array_end(out);
}

static char *text_of(const struct op_chaos_record *record, const struct op_chaos *plan)
{
    char *text = NULL;
    size_t size = 0;
    FILE *out = open_memstream(&text, &size);
    if (out == NULL) {
        return NULL;
    }
    op_chaos_report_text(record, plan, out);
    if (fclose(out) != 0) {
        free(text);
        return NULL;
    }
    return text;
}

char *op_chaos_report_json(const struct op_chaos_record *record, const struct op_chaos *plan, bool is_over)
{
    struct dl_json_out out;
    DL_AUTO_FREE char *text = text_of(record, plan);
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_bool(&out, "over", is_over);
    dl_json_put_double(&out, "seconds", seconds_of(record));
    if (plan->is_random) {
        dl_json_put_double(&out, "mtbiSeconds", plan->mtbi_seconds);
        dl_json_put_u64(&out, "seed", plan->seed);
    }
    put_measures(record, &out);
    put_kinds(record, &out);
    put_disturbances(record, &out);
    dl_json_put_text(&out, "text", text);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}
