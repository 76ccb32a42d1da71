/* Prints how well the simulation predicts a finished run (compare.h). */
#include "sim/forecast/compare.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/mem.h"
#include "common/text/json.h"
#include "common/text/quantity.h"
#include "sim/forecast/past_run.h"

struct figure {
    const char *title, *key;
    double predicted, measured;
    bool is_share;
};

#define FIGURES 5

static void list(const struct sim_outcome *predicted, const struct sim_outcome *measured, struct figure out[FIGURES])
{
    const struct figure figures[FIGURES] = {
        {"seconds until all was trained", "seconds", predicted->seconds, measured->seconds, false},
        {"tokens a second", "tokensPerSecond", predicted->tokens_per_second, measured->tokens_per_second, false},
        {"goodput", "goodput", predicted->goodput, measured->goodput, true},
        {"merged of what was trained", "merged", predicted->merged, measured->merged, true},
        {"rounds", "rounds", predicted->rounds, measured->rounds, false}};
    for (int i = 0; i < FIGURES; i++) {
        out[i] = figures[i];
    }
}

static double error_of(const struct figure *figure)
{
    return figure->measured != 0 ? figure->predicted / figure->measured - 1 : NAN;
}

static void print_json(const struct sim_past *past, const struct figure *figures)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_u64(&out, "losses", past->loss_count);
    dl_json_array_begin(&out, "stepSeconds");
    for (uint32_t n = 0; n < past->learners; n++) {
        dl_json_put_double(&out, NULL, past->learner[n].step_seconds);
    }
    dl_json_array_end(&out);
    for (int i = 0; i < FIGURES; i++) {
        dl_json_object_begin(&out, figures[i].key);
        dl_json_put_double(&out, "predicted", figures[i].predicted);
        dl_json_put_double(&out, "measured", figures[i].measured);
        dl_json_put_double(&out, "error", error_of(&figures[i]));
        dl_json_object_end(&out);
    }
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    printf("%s\n", text == NULL ? "{}" : text);
}

static void print_circumstances(const char *folder, const struct sim_past *past)
{
    char a[DL_QUANTITY_MAX], b[DL_QUANTITY_MAX];
    double least = INFINITY, most = 0, away = 0;
    uint32_t back = 0;
    for (uint32_t n = 0; n < past->learners; n++) {
        double seconds = past->learner[n].step_seconds;
        least = seconds > 0 ? fmin(least, seconds) : least;
        most = fmax(most, seconds);
    }
    for (uint32_t i = 0; i < past->loss_count; i++) {
        back += past->losses[i].away_seconds >= 0 ? 1 : 0;
        away += fmax(past->losses[i].away_seconds, 0);
    }
    printf("%s: %u learners, %s\n", folder, past->learners, dl_seconds_text(past->truth.seconds, a));
    printf("measured: a step took %s", dl_seconds_text(least, a));
    if (most > 1.05 * least) {
        printf(" to %s, by learner", dl_seconds_text(most, a));
    }
    printf(", give or take %.0f %%", 100 * past->step_spread);
    if (past->loss_count > 0) {
        printf("; %u times a learner was lost, for %s on average", past->loss_count,
               dl_seconds_text(away / fmax(back, 1) + past->takeover_seconds, b));
    }
    printf("\n\n");
}

static void print_table(const struct figure *figures)
{
    printf("%-32s %10s %10s %8s\n", "", "predicted", "measured", "error");
    for (int i = 0; i < FIGURES; i++) {
        double scale = figures[i].is_share ? 100 : 1;
        const char *unit = figures[i].is_share ? " %" : "";
        printf("%-32s %8.*f%-2s %8.*f%-2s %+6.1f %%\n", figures[i].title, figures[i].is_share,
               scale * figures[i].predicted, unit, figures[i].is_share, scale * figures[i].measured, unit,
               100 * error_of(&figures[i]));
    }
}

enum dl_rc sim_compare_run(const char *folder, uint64_t seed, bool as_json, struct dl_err *err)
{
    struct sim_past_run run;
    struct sim_outcome predicted;
    enum dl_rc rc = sim_past_run_read(folder, &run, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = sim_past_predict(&run.past, seed, &predicted, err);
    if (rc == DL_OK) {
        struct figure figures[FIGURES];
        list(&predicted, &run.past.truth, figures);
        if (as_json) {
            print_json(&run.past, figures);
        } else {
            print_circumstances(folder, &run.past);
            print_table(figures);
        }
    }
    sim_past_run_release(&run);
    return rc;
}
