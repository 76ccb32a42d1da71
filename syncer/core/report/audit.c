/* The audit's records and rules (audit.h). */
#include "syncer/core/report/audit.h"

#include <inttypes.h>
#include <math.h>
#include <string.h>

#include "common/mem.h"
#include "common/text/record.h"

#define NEVER_TRAINED_MAX 0.01 /* Share of the items. */
#define COUNTED_MIN 0.75       /* Share of the trained positions. Lost learners leave their last steps uncounted. */
#define FLOAT_ROUNDING 0.02    /* The relative difference that kernels in bfloat16 may cause. */
#define FACTOR_RATIO_MAX 1.05  /* Between two learners. */
#define ZERO_STEPS_MAX 0.02    /* Share of all steps. */
#define ZERO_STEPS_PER_START 4 /* A warm-up begins at zero, and a decay ends there. */
#define RECENT_SHARE 20        /* Rates count if they were reported within this fraction of the budget. */
#define STEPS_MAX (UINT64_C(1) << 40)

/* --- what learners report ----------------------------------------------------------------------------------------- */

/* Keeps text that means nothing to a terminal, to Markdown or to a log's reader. */
static void copy_name(char out[SY_AUDIT_NAME_MAX], const char *text)
{
    size_t length = strnlen(text, SY_AUDIT_NAME_MAX - 1);
    for (size_t i = 0; i < length; i++) {
        char c = text[i];
        bool is_plain =
            (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || strchr(" ._-/,+", c) != NULL;
        out[i] = (char)(is_plain ? c : '?');
    }
    out[length] = 0;
}

void sy_audit_on_join(struct sy_audit *audit, uint32_t learner, uint64_t nonce)
{
    struct sy_audit_learner *own = &audit->learners[learner];
    if (own->has_joined && own->nonce == nonce) {
        return;
    }
    audit->restarts += own->has_joined ? 1 : 0;
    audit->past_steps += own->steps;
    audit->past_zero_steps += own->zero_steps;
    own->id = learner;
    own->has_joined = true;
    own->nonce = nonce;
    own->steps = own->zero_steps = own->scores = own->trained = 0;
    own->moments = DL_ORIGIN_NONE;
}

static uint64_t *count_of(struct sy_audit *audit, uint32_t moments)
{
    return moments == DL_ORIGIN_PEER     ? &audit->moments_copied
           : moments == DL_ORIGIN_STORED ? &audit->moments_stored
                                         : &audit->moments_fresh;
}

/* A process may correct itself, as when it discards what it has copied. */
bool sy_audit_on_moments(struct sy_audit *audit, uint32_t learner, enum dl_origin moments)
{
    struct sy_audit_learner *own = &audit->learners[learner];
    if (moments == DL_ORIGIN_NONE || moments == own->moments) {
        return false;
    }
    if (own->moments != DL_ORIGIN_NONE && *count_of(audit, own->moments) > 0) {
        --*count_of(audit, own->moments);
    }
    ++*count_of(audit, moments);
    own->moments = moments;
    return true;
}

/* The learner with the highest rate among those that reported last, or among those of them that are adrift. NULL:
 * there is none. */
static const struct sy_audit_learner *fastest(const struct sy_audit *audit, const struct sy_audit_job *job,
                                              bool only_adrift)
{
    uint64_t latest = 0;
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX; i++) {
        latest = DL_MAX(latest, audit->learners[i].rate_tokens);
    }
    const struct sy_audit_learner *found = NULL;
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX; i++) {
        const struct sy_audit_learner *one = &audit->learners[i];
        if (one->rate_tokens > 0 && latest - one->rate_tokens <= job->token_budget / RECENT_SHARE &&
            (one->is_adrift || !only_adrift) && (found == NULL || one->rate > found->rate)) {
            found = one;
        }
    }
    return found;
}

double sy_audit_rate(const struct sy_audit *audit, const struct sy_audit_job *job)
{
    const struct sy_audit_learner *last = fastest(audit, job, false);
    return last != NULL ? last->rate : NAN;
}

/* Rates are sent as float32, so that they fit the tape's signed integers in pairs. */
static double rate_of(uint64_t bits)
{
    uint32_t low = (uint32_t)bits;
    float rate;
    memcpy(&rate, &low, sizeof rate);
    return (double)rate;
}

static void on_rate(struct sy_audit *audit, const struct sy_audit_job *job, struct sy_audit_learner *own,
                    const struct dl_tape_entry *entry)
{
    double rate = rate_of(entry->a), peak = rate_of(entry->a >> 32);
    if (!(rate >= 0 && rate <= peak && isfinite(peak)) || entry->c > entry->b || entry->b > STEPS_MAX ||
        entry->b <= own->steps) {
        return;
    }
    own->steps = entry->b;
    own->zero_steps = entry->c;
    own->rate = rate;
    own->rate_tokens = DL_MAX(job->tokens, UINT64_C(1));
    own->is_adrift = strcmp(entry->text, "adrift") == 0;
    audit->peak_rate = fmax(audit->peak_rate, peak);
}

static void on_plateau(struct sy_audit *audit, struct sy_audit_learner *own, const struct dl_tape_entry *entry)
{
    own->scores = entry->b;
    own->factor = rate_of(entry->a);
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX && own->scores > 0; i++) {
        const struct sy_audit_learner *other = &audit->learners[i];
        audit->rates_differ |= other != own && other->scores == own->scores &&
                               fmax(other->factor, own->factor) > FACTOR_RATIO_MAX * fmin(other->factor, own->factor);
    }
}

static void on_lost(struct sy_audit *audit, uint32_t learner, const char *text)
{
    char name[SY_AUDIT_NAME_MAX];
    copy_name(name, text);
    size_t used = strlen(audit->lost);
    if (strstr(audit->lost, name) == NULL && (used == 0 || used + 2 + strlen(name) < sizeof audit->lost)) {
        char *end = used > 0 ? mempcpy(audit->lost + used, ", ", 2) : audit->lost;
        memcpy(end, name, strlen(name) + 1);
        audit->lost_learner = used > 0 ? audit->lost_learner : learner;
    }
}

/* The role of main learner moves when its holder is lost, so two that write in that role do not collide. */
static void on_file(struct sy_audit *audit, uint32_t learner, const struct dl_tape_entry *entry)
{
    const struct sy_audit_file written = {.key = entry->a, .learner = learner, .by_main = entry->b != 0};
    for (uint64_t i = 0; i < DL_MIN(audit->files_added, (uint64_t)SY_AUDIT_FILES_MAX); i++) {
        struct sy_audit_file *file = &audit->files[i];
        if (file->key != written.key) {
            continue;
        }
        if (file->is_shared) {
            return;
        }
        if (file->learner == learner || (file->by_main && written.by_main)) {
            file->by_main = file->by_main && written.by_main;
            file->learner = learner;
            return;
        }
        file->is_shared = true;
        if (audit->shared_files++ == 0) {
            copy_name(audit->shared_name, entry->text);
            audit->first_writer = DL_MIN(file->learner, learner);
            audit->second_writer = DL_MAX(file->learner, learner);
        }
        return;
    }
    audit->files[audit->files_added++ % SY_AUDIT_FILES_MAX] = written;
}

static uint64_t counted_by_now(const struct sy_audit *audit, const struct sy_audit_job *job)
{
    return audit->counted + job->counted - DL_MIN(job->counted, audit->ledger_counted);
}

static void on_trained(struct sy_audit *audit, const struct sy_audit_job *job, struct sy_audit_learner *own,
                       uint64_t trained)
{
    audit->counted = counted_by_now(audit, job);
    audit->ledger_counted = job->counted;
    if (trained > own->trained && trained <= STEPS_MAX) {
        audit->trained += job->has_outdated_data ? 0 : trained - own->trained;
        own->trained = trained;
    }
}

static void on_field(struct sy_audit *audit, uint32_t learner, const struct dl_tape_entry *entry)
{
    const struct sy_audit_field own = {.key = entry->a, .digest = entry->b, .float_sum = rate_of(entry->c)};
    if (own.key == 0 || !isfinite(own.float_sum) || entry->text[0] == 0 || audit->differing_field[0] != 0) {
        return;
    }
    for (const struct sy_audit_field *field = audit->fields; field < audit->fields + SY_AUDIT_FIELDS_MAX; field++) {
        if (field->key != own.key) {
            continue;
        }
        if (field->digest != own.digest || fabs(field->float_sum - own.float_sum) > FLOAT_ROUNDING * field->float_sum) {
            copy_name(audit->differing_field, entry->text);
            audit->differing_learner = learner;
        }
        return;
    }
    audit->fields[audit->fields_added++ % SY_AUDIT_FIELDS_MAX] = own;
}

void sy_audit_on_entry(struct sy_audit *audit, const struct sy_audit_job *job, uint32_t learner,
                       const struct dl_tape_entry *entry)
{
    if (strcmp(entry->kind, SY_AUDIT_KIND "rate") == 0) {
        on_rate(audit, job, &audit->learners[learner], entry);
    } else if (strcmp(entry->kind, SY_AUDIT_KIND "plateau") == 0) {
        on_plateau(audit, &audit->learners[learner], entry);
    } else if (strcmp(entry->kind, SY_AUDIT_KIND "pass") == 0) {
        audit->items = entry->a;
    } else if (strcmp(entry->kind, SY_AUDIT_KIND "trained") == 0) {
        on_trained(audit, job, &audit->learners[learner], entry->a);
    } else if (strcmp(entry->kind, SY_AUDIT_KIND "field") == 0 && !job->has_outdated_data) {
        on_field(audit, learner, entry);
    } else if (strcmp(entry->kind, SY_AUDIT_KIND "lost") == 0) {
        on_lost(audit, learner, entry->text);
    } else if (strcmp(entry->kind, SY_AUDIT_KIND "file") == 0) {
        on_file(audit, learner, entry);
    }
}

/* --- the verdict -------------------------------------------------------------------------------------------------- */

#define WARN(out, topic, ...) snprintf((out)->warnings[topic], DL_AUDIT_TEXT_MAX, __VA_ARGS__)

/* The share of the trained positions that the ledger has counted. Unlike coverage, it holds for any sampler. */
static double counted_share(const struct sy_audit *audit, const struct sy_audit_job *job)
{
    return audit->trained == 0 ? 1 : fmin((double)counted_by_now(audit, job) / (double)audit->trained, 1);
}

/* While the job runs, every open lease is a gap, so gaps only count at its end. */
static void judge_data(const struct sy_audit *audit, const struct sy_audit_job *job, struct dl_audit *out)
{
    const struct dl_coverage *coverage = &out->coverage;
    if (audit->differing_field[0] != 0) {
        WARN(out, DL_AUDIT_DATA,
             "the dataset of learner %u differs from an earlier learner's in field %s: give its split and its shuffle "
             "a fixed seed, as for random_split, and sort the names of classes",
             audit->differing_learner, audit->differing_field);
    } else if (job->has_succeeded && counted_share(audit, job) < COUNTED_MIN) {
        WARN(out, DL_AUDIT_DATA,
             "the job has counted only %.0f %% of the data that its learners trained on, so they may have repeated "
             "some items and missed others: look for rejected pushes, and raise training.data.leaseSequences if "
             "learners trained without a lease",
             floor(100 * counted_share(audit, job)));
    } else if (job->has_succeeded && (double)coverage->never_trained > NEVER_TRAINED_MAX * (double)coverage->items) {
        WARN(out, DL_AUDIT_DATA,
             "up to %" PRIu64 " of %" PRIu64 " items were never trained on, while %" PRIu64 " came from later passes: "
             "%s, or raise training.tokenBudget",
             coverage->never_trained, coverage->items, coverage->repeated,
             job->is_stream ? "use smaller shards" : "lower training.data.leaseSequences");
    }
}

/* Each learner judges its own rate, but only the syncer sees two of them. */
static void judge_rate(const struct sy_audit *audit, const struct sy_audit_job *job, struct dl_audit *out)
{
    const struct sy_audit_learner *last = fastest(audit, job, false), *adrift = fastest(audit, job, true);
    if (last == NULL || audit->peak_rate == 0) {
        return;
    }
    out->final_rate = last->rate / audit->peak_rate;
    if (audit->rates_differ) {
        WARN(out, DL_AUDIT_RATE,
             "ReduceLROnPlateau has given the learners different learning rates, because each scores its own weights: "
             "use a schedule that needs no score, such as CosineAnnealingLR");
    } else if (adrift != NULL) {
        WARN(out, DL_AUDIT_RATE,
             "the learning rate of learner %u does not follow the job: compute it from learner.progress", adrift->id);
    }
}

static void judge_zero_rate(const struct sy_audit *audit, struct dl_audit *out)
{
    uint64_t steps = audit->past_steps, starts = audit->restarts;
    out->zero_rate_steps = audit->past_zero_steps;
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX; i++) {
        steps += audit->learners[i].steps;
        out->zero_rate_steps += audit->learners[i].zero_steps;
        starts += audit->learners[i].has_joined ? 1 : 0;
    }
    if (out->zero_rate_steps > ZERO_STEPS_PER_START * starts &&
        (double)out->zero_rate_steps > ZERO_STEPS_MAX * (double)steps) {
        WARN(out, DL_AUDIT_ZERO_RATE,
             "steps ran at a learning rate of zero (%" PRIu64 " of %" PRIu64 "), so they trained nothing: make the "
             "schedule as long as the job, or compute the rate from learner.progress",
             out->zero_rate_steps, steps);
    }
}

/* Below one pass "none missed" would hide the items that were never reached. The share is rounded down. */
static void describe_coverage(const struct sy_audit_job *job, const struct dl_coverage *coverage, char *out,
                              size_t size)
{
    const char *bound = job->is_stream ? "up to " : "";
    double percent = 100 * coverage->passes;
    if (coverage->missed > 0) {
        snprintf(out, size,
                 "%.2f passes over %s%" PRIu64 " items, pass %" PRIu64 " lacks %" PRIu64 " with %" PRIu64 " repeated",
                 coverage->passes, bound, coverage->items, coverage->pass, coverage->missed, coverage->repeated);
    } else if (coverage->passes < 1) {
        snprintf(out, size, "trained on %.2g %% of %s%" PRIu64 " items",
                 percent < 1 ? floor(100 * percent + 1e-9) / 100 : floor(percent + 1e-12), bound, coverage->items);
    } else {
        snprintf(out, size, "%.2f passes over %s%" PRIu64 " items, none missed", coverage->passes, bound,
                 coverage->items);
    }
}

/* A learner that crashes before it joins is restarted too, but only the operator sees that. So these are rejoins. */
static void summarize(const struct sy_audit *audit, const struct sy_audit_job *job, struct dl_audit *out)
{
    char data[176] = "coverage not checked", rate[88] = "learning rate unknown", moments[64] = "";
    _Static_assert(sizeof data + sizeof rate + sizeof moments + 40 <= sizeof out->summary, "no part is cut");
    if (out->coverage.items > 0) {
        describe_coverage(job, &out->coverage, data, sizeof data);
    } else if (audit->trained > 0) {
        snprintf(data, sizeof data, "coverage not checked, %.0f %% of the trained data counted",
                 floor(100 * counted_share(audit, job)));
    }
    if (!isnan(out->final_rate)) {
        char zero[44] = "";
        if (out->zero_rate_steps > 0) {
            snprintf(zero, sizeof zero, ", and zero in %" PRIu64 " step%s", out->zero_rate_steps,
                     out->zero_rate_steps == 1 ? "" : "s");
        }
        snprintf(rate, sizeof rate, "learning rate at %.0f %% of its peak%s", 100 * out->final_rate, zero);
    }
    if (out->moments_fresh > 0) {
        snprintf(moments, sizeof moments, "%" PRIu64 " start%s with fresh optimizer moments; ", out->moments_fresh,
                 out->moments_fresh == 1 ? "" : "s");
    }
    snprintf(out->summary, sizeof out->summary, "%s; %s; %s%" PRIu64 " rejoin%s", data, rate, moments, out->restarts,
             out->restarts == 1 ? "" : "s");
}

void sy_audit_judge(const struct sy_audit *audit, const struct sy_audit_job *job, const struct dl_coverage *coverage,
                    struct dl_audit *out)
{
    *out = (struct dl_audit){.known = true,
                             .coverage = *coverage,
                             .final_rate = NAN,
                             .restarts = audit->restarts,
                             .shared_files = audit->shared_files,
                             .moments_copied = audit->moments_copied,
                             .moments_stored = audit->moments_stored,
                             .moments_fresh = audit->moments_fresh};
    judge_data(audit, job, out);
    judge_rate(audit, job, out);
    judge_zero_rate(audit, out);
    if (audit->lost[0] != 0) {
        /* Learners name what they have registered, and besides that only a copy of the weights that they have found. */
        const char *advice = strstr(audit->lost, "a copy of the weights") != NULL
                                 ? "Pass such objects as Learner(state=...)"
                                 : "A rollback, a restore, a crash of all learners, changed optimizers or unreachable "
                                   "peers reset these. Starts by hand need DILOCO_STATE_DIR";
        WARN(out, DL_AUDIT_STATE, "learner %u joined the running job without: %s. %s", audit->lost_learner, audit->lost,
             advice);
    }
    if (audit->shared_files > 0) {
        WARN(out, DL_AUDIT_FILES,
             "learners %u and %u wrote the same file, %s: save only if learner.is_main, or give each learner its own "
             "folder",
             audit->first_writer, audit->second_writer, audit->shared_name);
    }
    if (job->is_stage_ambiguous) {
        WARN(out, DL_AUDIT_STAGE,
             "the weights look pretrained, so the job is treated as fine-tuning. Continued pretraining reaches a lower "
             "loss with training.stage: pretraining. For fine-tuning, set training.stage: fine-tuning");
    }
    summarize(audit, job, out);
}

/* --- saving ------------------------------------------------------------------------------------------------------- */

/* clang-format off */
#define DL_RECORD struct sy_audit
static const struct dl_record_field audit_record = DL_TABLE(
    DL_VALUE("items", items),
    DL_VALUE("peakRate", peak_rate),
    DL_VALUE("ratesDiffer", rates_differ),
    DL_VALUE("pastSteps", past_steps),
    DL_VALUE("pastZeroSteps", past_zero_steps),
    DL_VALUE("restarts", restarts),
    DL_VALUE("sharedFiles", shared_files),
    DL_VALUE("momentsCopied", moments_copied),
    DL_VALUE("momentsStored", moments_stored),
    DL_VALUE("momentsFresh", moments_fresh),
    DL_VALUE("lost", lost),
    DL_VALUE("lostLearner", lost_learner),
    DL_VALUE("sharedName", shared_name),
    DL_VALUE("firstWriter", first_writer),
    DL_VALUE("secondWriter", second_writer),
    DL_VALUE("trained", trained),
    DL_VALUE("counted", counted),
    DL_VALUE("ledgerCounted", ledger_counted),
    DL_VALUE("differingField", differing_field),
    DL_VALUE("differingLearner", differing_learner));
#undef DL_RECORD

#define DL_RECORD struct sy_audit_field
static const struct dl_record_field field_record = DL_TABLE(
    DL_VALUE("key", key),
    DL_VALUE("digest", digest),
    DL_VALUE("floatSum", float_sum));
#undef DL_RECORD

#define DL_RECORD struct sy_audit_learner
static const struct dl_record_field learner_record = DL_TABLE(
    DL_VALUE("learner", id),
    DL_VALUE("nonce", nonce),
    DL_VALUE("steps", steps),
    DL_VALUE("zeroSteps", zero_steps),
    DL_VALUE("trained", trained),
    DL_VALUE("moments", moments),
    DL_VALUE("rate", rate),
    DL_VALUE("rateTokens", rate_tokens),
    DL_VALUE("adrift", is_adrift));
#undef DL_RECORD
/* clang-format on */

char *sy_audit_save(const struct sy_audit *audit)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_record_put(&audit_record, audit, DL_FORM_JOB, &out);
    dl_json_array_begin(&out, "learners");
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX; i++) {
        if (audit->learners[i].has_joined) {
            dl_record_put_object(&learner_record, NULL, &audit->learners[i], DL_FORM_JOB, &out);
        }
    }
    dl_json_array_end(&out);
    dl_json_array_begin(&out, "fields");
    for (uint64_t i = audit->fields_added - DL_MIN(audit->fields_added, (uint64_t)SY_AUDIT_FIELDS_MAX);
         i < audit->fields_added; i++) {
        dl_record_put_object(&field_record, NULL, &audit->fields[i % SY_AUDIT_FIELDS_MAX], DL_FORM_JOB, &out);
    }
    dl_json_array_end(&out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

void sy_audit_restore(struct sy_audit *audit, const cJSON *saved)
{
    const cJSON *item;
    dl_record_parse(&audit_record, saved, audit);
    copy_name(audit->lost, audit->lost);
    copy_name(audit->shared_name, audit->shared_name);
    copy_name(audit->differing_field, audit->differing_field);
    cJSON_ArrayForEach(item, dl_json_member(saved, "fields"))
    {
        dl_record_parse(&field_record, item, &audit->fields[audit->fields_added++ % SY_AUDIT_FIELDS_MAX]);
    }
    cJSON_ArrayForEach(item, dl_json_member(saved, "learners"))
    {
        struct sy_audit_learner one = {.has_joined = true};
        dl_record_parse(&learner_record, item, &one);
        if (one.id < DL_SPEC_LEARNERS_MAX) {
            audit->learners[one.id] = one;
        }
    }
}
